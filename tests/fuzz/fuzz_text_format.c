/* Fuzzes the text formats of `kv`. The input must be rejected with a line number, or survive a round trip. */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/copy/text_format.h"

#include <stdlib.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static int read_table(struct text_table *table, enum text_format format, const void *text, size_t len)
{
    struct errmsg errmsg = {0};
    CHECK(buf_append(&table->text, text, len) == 0);
    int rc = text_format_parse(table, format, &errmsg);
    rc = rc < 0 ? rc : text_table_prepare(table, (struct bytes){"", 0}, &errmsg);
    CHECK(rc == 0 || (rc == -EINVAL && strncmp(errmsg.text, "line ", 5) == 0));
    return rc;
}

/* The first byte selects the format. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct text_table table = {0}, again = {0};
    if (size == 0)
        return 0;
    enum text_format format = TEXT_FORMAT_LINES + data[0] % 3;
    if (read_table(&table, format, data + 1, size - 1) == 0) {
        char *text;
        size_t len, count = text_table_count(&table);
        FILE *out = open_memstream(&text, &len);
        CHECK(out);
        text_format_write_begin(out, format);
        for (size_t i = 0; i < count; i++)
            text_format_write_row(out, format, i == 0, text_table_rows(&table)[i].key,
                                  text_table_rows(&table)[i].value);
        text_format_write_end(out, format);
        fclose(out);
        CHECK(read_table(&again, format, text, len) == 0 && text_table_count(&again) == count);
        for (size_t i = 0; i < count; i++)
            CHECK(bytes_equal(text_table_rows(&table)[i].key, text_table_rows(&again)[i].key) &&
                  bytes_equal(text_table_rows(&table)[i].value, text_table_rows(&again)[i].value));
        free(text);
    }
    text_table_close(&table);
    text_table_close(&again);
    return 0;
}
