/* Reads any text as a table. It must be refused with its line, or be the same after it was written and read again. */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/copy/text_format.h"

#include <stdlib.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static int read_table(struct table *table, enum table_format format, const void *text, size_t len)
{
    struct errmsg errmsg = {0};
    CHECK(buf_append(&table->text, text, len) == 0);
    int rc = table_parse(table, format, &errmsg);
    rc = rc < 0 ? rc : table_place(table, (struct bytes){"", 0}, &errmsg);
    CHECK(rc == 0 || (rc == -EINVAL && strncmp(errmsg.text, "line ", 5) == 0));
    return rc;
}

/* The first byte says in which format. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct table table = {0}, again = {0};
    if (size == 0)
        return 0;
    enum table_format format = TABLE_LINES + data[0] % 3;
    if (read_table(&table, format, data + 1, size - 1) == 0) {
        char *text;
        size_t len, count = table_count(&table);
        FILE *out = open_memstream(&text, &len);
        CHECK(out);
        table_write_begin(out, format);
        for (size_t i = 0; i < count; i++)
            table_write_row(out, format, i == 0, table_rows(&table)[i].key, table_rows(&table)[i].value);
        table_write_end(out, format);
        fclose(out);
        CHECK(read_table(&again, format, text, len) == 0 && table_count(&again) == count);
        for (size_t i = 0; i < count; i++)
            CHECK(bytes_equal(table_rows(&table)[i].key, table_rows(&again)[i].key) &&
                  bytes_equal(table_rows(&table)[i].value, table_rows(&again)[i].value));
        free(text);
    }
    table_close(&table);
    table_close(&again);
    return 0;
}
