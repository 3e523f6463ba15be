#include "kvcore/http/prometheus.h"

#include "kvcore/base/histogram.h"
#include "kvcore/base/utf8.h"

#include <ctype.h>
#include <inttypes.h>
#include <stdio.h>

/* A metric family: the samples that share a name and differ in their labels. */
struct family {
    struct buf *out;
    int error;
    char name[160];
    uint64_t divisor; /* converts a field's number to the base unit */
};

static const struct unit {
    const char *suffix, *base;
    uint64_t divisor;
} units[] = {{"_s", "_seconds", 1},           {"_ms", "_seconds", 1000},   {"_us", "_seconds", 1000000},
             {"_ns", "_seconds", 1000000000}, {"_percent", "_ratio", 100}, {"", "", 1}};

static const struct {
    const char *name, *suffix;
} types[] = {[KV_COUNTER] = {"counter", "_total"},
             [KV_GAUGE] = {"gauge", ""},
             [KV_HISTOGRAM] = {"histogram", "_seconds"},
             [KV_STATE] = {"gauge", ""},
             [KV_IDENTITY] = {"gauge", "_info"}};

#define PRINT(family, ...)                                                                                             \
    ((family)->error = (family)->error ? (family)->error : buf_printf((family)->out, __VA_ARGS__))

static void begin_family(struct family *family, const char *prefix, const struct kv_metric *metric)
{
    const struct unit *unit = units;
    size_t len = strlen(metric->name);
    while (strlen(unit->suffix) > len || strcmp(metric->name + len - strlen(unit->suffix), unit->suffix) != 0)
        unit++;
    family->divisor = unit->divisor;
    snprintf(family->name, sizeof family->name, "%s_%.*s%s%s", prefix, (int)(len - strlen(unit->suffix)), metric->name,
             unit->base, types[metric->type].suffix);
    for (char *at = family->name; *at; at++)
        if (!isalnum((unsigned char)*at))
            *at = '_';
    PRINT(family, "# HELP %s %s\n# TYPE %s %s\n", family->name, metric->help, family->name, types[metric->type].name);
}

/* Writes the exact quotient, which a double would round. `divisor` is a power of ten. */
static struct bytes format_decimal(uint64_t number, uint64_t divisor, char text[static 32])
{
    size_t len = (size_t)snprintf(text, 22, "%" PRIu64, number / divisor);
    if (number % divisor)
        text[len++] = '.';
    while ((number %= divisor)) {
        divisor /= 10;
        text[len++] = (char)('0' + number / divisor);
    }
    text[len] = 0;
    return bytes_make(text, len);
}

static void print_label(struct family *family, char before, const char *name, struct bytes value)
{
    PRINT(family, "%c%s=\"", before, name);
    for (size_t at = 0, len; at < value.len; at += len ? len : 1) {
        unsigned char byte = (unsigned char)value.data[at];
        len = utf8_len(value, at);
        if (len == 0 || byte < ' ' || byte == 0x7f)
            PRINT(family, "\\\\x%02x", byte);
        else
            PRINT(family, "%s%.*s", byte == '"' || byte == '\\' ? "\\" : "", (int)len, value.data + at);
    }
    PRINT(family, "\"");
}

/* Prints a sample up to its value, with the field's label and, unless `label` is NULL, one more. */
static void begin_sample(struct family *family, const struct kv_field *field, const char *suffix, const char *label,
                         struct bytes value)
{
    const struct kv_metric *metric = &field->metric;
    PRINT(family, "%s%s", family->name, suffix);
    if (metric->label)
        print_label(family, '{', metric->label, bytes_make(field->name + metric->label_at, metric->label_len));
    if (label)
        print_label(family, metric->label ? ',' : '{', label, value);
    PRINT(family, "%s ", metric->label || label ? "}" : "");
}

static void print_number(struct family *family, const struct kv_field *field, const char *suffix, uint64_t number,
                         uint64_t divisor)
{
    char text[32];
    begin_sample(family, field, suffix, NULL, (struct bytes){0});
    PRINT(family, "%s\n", format_decimal(number, divisor, text).data);
}

static void print_histogram(struct family *family, const struct kv_field *field)
{
    struct histogram histogram;
    uint64_t cumulative = 0;
    char text[32];
    if (!histogram_parse(field->text, &histogram))
        return;
    for (size_t i = 0; i < HISTOGRAM_BUCKETS; i++) {
        uint64_t bound_ns = histogram_bounds_ns[i];
        cumulative += histogram.buckets[i];
        begin_sample(family, field, "_bucket", "le",
                     bound_ns == UINT64_MAX ? bytes_of("+Inf") : format_decimal(bound_ns, 1000000000, text));
        PRINT(family, "%" PRIu64 "\n", cumulative);
    }
    print_number(family, field, "_sum", histogram.sum_ns, 1000000000);
    print_number(family, field, "_count", histogram.count, 1);
}

/* The text becomes a label that is named after the last part of the metric's name. */
static void print_text(struct family *family, const struct kv_field *field, struct bytes value)
{
    const char *dot = strrchr(field->metric.name, '.');
    begin_sample(family, field, "", dot ? dot + 1 : field->metric.name, value);
    PRINT(family, "%d\n", bytes_equal(value, field->text));
}

static void print_field(struct family *family, const struct kv_field *field)
{
    switch (field->metric.type) {
    case KV_HISTOGRAM:
        print_histogram(family, field);
        break;
    case KV_STATE:
        for (const char *state = field->metric.states; *(state += strspn(state, " ")); state += strcspn(state, " "))
            print_text(family, field, bytes_make(state, strcspn(state, " ")));
        break;
    case KV_IDENTITY:
        print_text(family, field, field->text);
        break;
    default:
        print_number(family, field, "", field->number, family->divisor);
        break;
    }
}

static bool is_same_family(const struct kv_field *a, const struct kv_field *b)
{
    return a->metric.type == b->metric.type && strcmp(a->metric.name, b->metric.name) == 0;
}

/* Searches backwards, where a sibling is near. */
static bool is_first_of_family(const struct kv_field *fields, size_t at)
{
    for (size_t i = at; i > 0; i--)
        if (is_same_family(&fields[i - 1], &fields[at]))
            return false;
    return true;
}

/* The format requires the samples of a family to be adjacent, whereas the fields of one label value are. */
int prometheus_render(struct buf *out, const char *prefix, const struct kv_reply *reply)
{
    const struct kv_field *fields = reply->fields;
    struct family family = {.out = out};
    for (size_t i = 0; i < reply->count; i++) {
        if (fields[i].metric.type == KV_NO_METRIC || !is_first_of_family(fields, i))
            continue;
        begin_family(&family, prefix, &fields[i].metric);
        for (size_t k = i; k < reply->count; k++)
            if (is_same_family(&fields[i], &fields[k]))
                print_field(&family, &fields[k]);
    }
    return family.error;
}
