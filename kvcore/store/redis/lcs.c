/* LCS, the longest common subsequence of two values.
 *
 * The usual dynamic program fills a table with one cell for each pair of prefixes, so its time is quadratic. The table
 * is therefore limited to what takes a few milliseconds.
 */
#include "kvcore/store/redis/handlers.h"
#include "kvcore/store/redis/value.h"

#include <stdlib.h>

enum {
    CELLS_MAX = 1 << 20, /* the product of the two sizes, as the table of commands says */
    CELLS_PER_WORK = 256,
};

struct lcs_options {
    bool wants_length, wants_ranges, wants_range_lengths;
    int64_t range_length_min;
};

struct lcs_table {
    char *a, *b;
    size_t a_len, b_len;
    uint16_t *cells; /* a_len + 1 rows; the same allocation holds the values */
};

/* The length of the result for the first i bytes of a and the first j bytes of b. */
static uint16_t *cell(const struct lcs_table *table, size_t i, size_t j)
{
    return &table->cells[i * (table->b_len + 1) + j];
}

/* Parses the arguments after the two keys into the zeroed `options`. Returns 0, or fails the command as Redis does. */
static int parse_options(struct redis_call *call, struct lcs_options *options)
{
    int rc = 0;
    for (size_t i = 3; rc == 0 && i < call->argc; i++) {
        if (resp_arg_is(call->argv[i], "len"))
            options->wants_length = true;
        else if (resp_arg_is(call->argv[i], "idx"))
            options->wants_ranges = true;
        else if (resp_arg_is(call->argv[i], "withmatchlen"))
            options->wants_range_lengths = true;
        else if (resp_arg_is(call->argv[i], "minmatchlen") && i + 1 < call->argc)
            rc = redis_parse_integer(call, call->argv[++i], &options->range_length_min);
        else
            rc = redis_fail_syntax(call);
    }

    if (rc == 0 && options->wants_length && options->wants_ranges)
        return redis_fail(call, "ERR If you want both the length and indexes, please just use IDX.");
    return rc;
}

/* Copies the two values into the table, and computes every cell. A missing key, which is NULL, counts as an empty
 * value. Returns 0, after which the caller frees table->cells. Fails the command if the values are too long. */
static int fill_table(struct redis_call *call, const struct inode *a, const struct inode *b, struct lcs_table *table)
{
    uint64_t a_len = a ? inode_size(a) : 0, b_len = b ? inode_size(b) : 0;

    /* The result is empty if either value is. The other is then not copied, because the limit below would not bound
     * it. */
    if (a_len == 0 || b_len == 0)
        a_len = b_len = 0;
    if (a_len > CELLS_MAX / (b_len ? b_len : 1))
        return redis_fail(call, "ERR the values are too long for LCS: the product of their sizes must not exceed %d",
                          CELLS_MAX);

    size_t cells = (a_len + 1) * (b_len + 1), bytes = cells * sizeof *table->cells + a_len + b_len;
    int rc = redis_charge(call, cells / CELLS_PER_WORK);
    if (rc < 0)
        return rc;
    if (!(table->cells = calloc(1, bytes)))
        return -ENOMEM;

    table->a = (char *)(table->cells + cells);
    table->b = table->a + a_len;
    table->a_len = a_len;
    table->b_len = b_len;
    if (a_len > 0) {
        redis_copy_range(a, 0, a_len, table->a);
        redis_copy_range(b, 0, b_len, table->b);
    }

    for (size_t i = 1; i <= a_len; i++) {
        uint16_t *row = cell(table, i, 0), *above = cell(table, i - 1, 0);
        for (size_t j = 1; j <= b_len; j++)
            row[j] = table->a[i - 1] == table->b[j - 1] ? above[j - 1] + 1
                     : above[j] > row[j - 1]            ? above[j]
                                                        : row[j - 1];
    }
    return 0;
}

/* Moves (*i, *j) back to the start of the previous range that the values share, and returns its length, or 0. */
static size_t previous_range(const struct lcs_table *table, size_t *i, size_t *j)
{
    while (*i > 0 && *j > 0 && table->a[*i - 1] != table->b[*j - 1]) {
        if (*cell(table, *i - 1, *j) > *cell(table, *i, *j - 1))
            --*i;
        else
            --*j;
    }
    size_t len = 0;
    for (; *i > 0 && *j > 0 && table->a[*i - 1] == table->b[*j - 1]; --*i, --*j)
        len++;
    return len;
}

static void write_range(struct resp_writer *out, size_t start, size_t len)
{
    resp_write_array(out, 2);
    resp_write_int(out, (int64_t)start);
    resp_write_int(out, (int64_t)(start + len - 1));
}

static void write_ranges(struct resp_writer *out, const struct lcs_table *table, const struct lcs_options *options)
{
    size_t count = 0;
    for (size_t i = table->a_len, j = table->b_len, len; (len = previous_range(table, &i, &j));)
        count += (int64_t)len >= options->range_length_min;
    resp_write_array(out, count);
    for (size_t i = table->a_len, j = table->b_len, len; (len = previous_range(table, &i, &j));) {
        if ((int64_t)len < options->range_length_min)
            continue;
        resp_write_array(out, 2 + options->wants_range_lengths);
        write_range(out, i, len);
        write_range(out, j, len);
        if (options->wants_range_lengths)
            resp_write_int(out, (int64_t)len);
    }
}

int redis_LCS(struct redis_call *call)
{
    struct redis_key a, b;
    struct lcs_options options = {0};
    struct lcs_table table = {0};
    int rc;
    if ((rc = parse_options(call, &options)) < 0 || (rc = redis_value_find(call, 0, &a)) < 0 ||
        (rc = redis_value_find(call, 1, &b)) < 0 || (rc = fill_table(call, a.inode, b.inode, &table)) < 0)
        return rc;
    size_t total = *cell(&table, table.a_len, table.b_len);
    if (options.wants_ranges) {
        resp_write_map(&call->out, 2);
        resp_write_text(&call->out, "matches");
        write_ranges(&call->out, &table, &options);
        resp_write_text(&call->out, "len");
    }
    if (options.wants_ranges || options.wants_length) {
        resp_write_int(&call->out, (int64_t)total);
    } else {
        char *space = resp_write_bulk_space(&call->out, total);
        for (size_t i = table.a_len, j = table.b_len, len; space && (len = previous_range(&table, &i, &j));)
            memcpy(space + (total -= len), table.a + i, len);
    }
    free(table.cells);
    return 0;
}
