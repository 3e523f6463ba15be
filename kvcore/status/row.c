#include "kvcore/status/row.h"

#include "kvcore/base/limits.h"
#include "kvcore/text/quote.h"

#include <stdlib.h>

double row_number(const json_t *row, const char *field)
{
    const json_t *value = json_object_get(row, field);
    return json_is_number(value) ? json_number_value(value) : NAN;
}

json_int_t row_integer(const json_t *row, const char *field) { return json_integer_value(json_object_get(row, field)); }

const char *row_text(const json_t *row, const char *field)
{
    const char *text = json_string_value(json_object_get(row, field));
    return text ? text : "";
}

bool row_is(const json_t *row, const char *field, const char *text) { return strcmp(row_text(row, field), text) == 0; }

json_t *row_find(const json_t *rows, const char *field, const char *text)
{
    for (size_t i = 0; i < json_array_size(rows); i++)
        if (row_is(json_array_get(rows, i), field, text))
            return json_array_get(rows, i);
    return NULL;
}

json_t *row_string(struct bytes text)
{
    if (!quote_needs_escapes(text))
        return json_stringn(text.len ? text.data : "", text.len);
    char *quoted = NULL;
    size_t len;
    FILE *out = open_memstream(&quoted, &len);
    if (!out)
        return NULL;
    quote_escaped(out, text);
    json_t *string = fclose(out) == 0 ? json_stringn(quoted, len) : NULL;
    free(quoted);
    return string;
}

void row_set_integer(json_t *row, const char *field, double value)
{
    json_object_set_new(row, field, fabs(value) < 0x1p63 ? json_integer((json_int_t)value) : json_null());
}

void row_set_real(json_t *row, const char *field, double value)
{
    json_object_set_new(row, field, isfinite(value) ? json_real(value) : json_null());
}

void row_set_text(json_t *row, const char *field, const char *text)
{
    json_object_set_new(row, field, text[0] ? row_string(bytes_of(text)) : json_null());
}

bool row_flag(const json_t *row, const char *field) { return json_is_true(json_object_get(row, field)); }

double row_sum(double sum, double value) { return isnan(value) ? sum : isnan(sum) ? value : sum + value; }

void row_sort(json_t *status, const char *list, const char *field)
{
    const json_t *rows = json_object_get(status, list);
    json_t *sorted = json_array();
    for (size_t i = 0; i < json_array_size(rows); i++) {
        json_t *row = json_array_get(rows, i);
        double value = row_sum(0, row_number(row, field));
        size_t at = json_array_size(sorted);
        while (at && value > row_sum(0, row_number(json_array_get(sorted, at - 1), field)))
            at--;
        if (at < STATUS_ROWS_MAX && json_array_insert(sorted, at, row) == 0)
            json_array_remove(sorted, STATUS_ROWS_MAX);
    }
    json_object_set_new(status, list, sorted);
}
