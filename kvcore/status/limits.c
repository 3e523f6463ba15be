#include "kvcore/status/limits.h"

#include "kvcore/base/limits.h"

#include <stdio.h>

#define SECTION      "limits."
#define FIRST_METRIC ".used_bytes"

struct field_name {
    char text[sizeof SECTION + NAME_BYTES_MAX];
};

static struct field_name field_of(const json_t *row, const char *metric)
{
    struct field_name name;
    snprintf(name.text, sizeof name.text, SECTION "%s.%s", row_text(row, "directory"), metric);
    return name;
}

json_int_t limits_add_rows(json_t *rows, const json_t *info)
{
    static const char *const metrics[] = {"used_bytes", "max_bytes", "evicted", "rejected"};
    const char *name;
    const json_t *value;
    json_int_t omitted = json_integer_value(json_object_get(info, SECTION "count"));
    json_object_foreach((json_t *)info, name, value)
    {
        const char *dir = name + strlen(SECTION), *end = strrchr(name, '.');
        if (strncmp(name, SECTION, strlen(SECTION)) != 0 || end <= dir || strcmp(end, FIRST_METRIC) != 0)
            continue;
        json_t *row = json_pack("{s:s%}", "directory", dir, (size_t)(end - dir));
        for (size_t i = 0; i < sizeof metrics / sizeof metrics[0]; i++)
            row_set_integer(row, metrics[i], row_number(info, field_of(row, metrics[i]).text));
        json_array_append_new(rows, row);
        omitted--;
    }
    return omitted;
}

void limits_add_node(json_t *status, const struct sample *info, const char *node)
{
    json_t *rows = json_object_get(status, "limits"), *row;
    size_t first = json_array_size(rows);
    json_int_t omitted = json_integer_value(json_object_get(status, "limits_omitted"));
    json_object_set_new(status, "limits_omitted", json_integer(omitted + limits_add_rows(rows, info->now)));
    for (size_t i = first; (row = json_array_get(rows, i)); i++) {
        row_set_text(row, "node", node);
        row_set_real(row, "used_ratio", row_number(row, "used_bytes") / row_number(row, "max_bytes"));
        row_set_real(row, "evictions_per_s", sample_rate(info, field_of(row, "evicted").text));
        row_set_real(row, "rejected_per_s", sample_rate(info, field_of(row, "rejected").text));
    }
    row_sort(status, "limits", "used_ratio");
}
