#include "kvcore/config/setting.h"

#include "kvcore/base/check.h"
#include "kvcore/config/credential.h"
#include "kvcore/config/tilde.h"
#include "kvcore/text/duration.h"
#include "kvcore/text/list.h"
#include "kvcore/text/size.h"

#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

enum { NUMBER_TEXT_BYTES = 32, CHOICES_TEXT_BYTES = 128, HELP_COLUMNS = 100 };

/* --- values as text ----------------------------------------------------------------------------------------------- */

struct unit {
    const char *name;
    uint64_t factor;
};

/* Writes a number, size or duration in the largest unit that divides it. */
static const char *format_number(const struct setting *setting, uint64_t value, char ret_text[NUMBER_TEXT_BYTES])
{
    static const struct unit sizes[] = {{"gb", 1 << 30}, {"mb", 1 << 20}, {"kb", 1 << 10}, {"", 1}};
    static const struct unit durations[] = {{"h", 3600000}, {"m", 60000}, {"s", 1000}, {"ms", 1}};
    static const struct unit plain[] = {{"", 1}};
    const struct unit *unit = setting->type == SETTING_SIZE       ? sizes
                              : setting->type == SETTING_DURATION ? durations
                                                                  : plain;
    while (unit->factor > 1 && (value == 0 || value % unit->factor != 0))
        unit++;
    snprintf(ret_text, NUMBER_TEXT_BYTES, "%" PRIu64 "%s", value / unit->factor, unit->name);
    return ret_text;
}

int setting_format_duration(int64_t ms, struct buf *out)
{
    char number[NUMBER_TEXT_BYTES];
    return buf_printf(out, "%s", format_number(&(struct setting){.type = SETTING_DURATION}, (uint64_t)ms, number));
}

/* Writes "a, b or c". */
static const char *format_choices(const struct setting *setting, char ret_text[CHOICES_TEXT_BYTES])
{
    ret_text[0] = '\0';
    for (const char *const *choice = setting->choices; *choice; choice++) {
        size_t len = strlen(ret_text);
        snprintf(ret_text + len, CHOICES_TEXT_BYTES - len, "%s%s", !len ? "" : choice[1] ? ", " : " or ", *choice);
    }
    return ret_text;
}

/* --- the parser of each type -------------------------------------------------------------------------------------- */

static void store_integer(const struct setting *setting, void *field, uint64_t value)
{
    uint32_t narrow = (uint32_t)value;
    CHECK(setting->bytes == sizeof value || (setting->bytes == sizeof narrow && narrow == value));
    memcpy(field, setting->bytes == sizeof value ? (void *)&value : (void *)&narrow, setting->bytes);
}

static bool store_if_in_range(const struct setting_input *input, uint64_t value)
{
    const struct setting *setting = input->setting;
    if (value < setting->min || (setting->max && value > setting->max))
        return false;
    store_integer(setting, input->field, value);
    return true;
}

static int fail_range(const struct setting_input *input, const char *noun, const char *examples, struct errmsg *errmsg)
{
    const struct setting *setting = input->setting;
    char min[NUMBER_TEXT_BYTES], max[NUMBER_TEXT_BYTES];
    format_number(setting, setting->min, min);
    errmsg_set(errmsg, 0, "%s takes a %s", setting->name, noun);
    if (setting->max)
        errmsg_append(errmsg, " from %s to %s", min, format_number(setting, setting->max, max));
    else if (setting->min)
        errmsg_append(errmsg, " of at least %s", min);
    errmsg_append(errmsg, "%s, not '%s'", examples, input->text);
    if (setting->type == SETTING_NUMBER && setting->help) /* a plain number does not say what it counts */
        errmsg_append(errmsg, " (%s)", setting->help);
    return -EINVAL;
}

enum tristate setting_parse_yes_no(const char *text)
{
    if (strcmp(text, "yes") == 0 || strcmp(text, "true") == 0)
        return TRISTATE_YES;
    return strcmp(text, "no") == 0 || strcmp(text, "false") == 0 ? TRISTATE_NO : TRISTATE_UNSET;
}

static int parse_yes_no(const struct setting_input *input, struct errmsg *errmsg)
{
    enum tristate value = setting_parse_yes_no(input->text);
    if (value == TRISTATE_UNSET)
        return errmsg_set(errmsg, -EINVAL, "%s takes yes or no, not '%s'", input->setting->name, input->text);
    if (input->setting->type == SETTING_BOOL)
        *(bool *)input->field = value == TRISTATE_YES;
    else
        *(enum tristate *)input->field = value;
    return 0;
}

static int parse_number(const struct setting_input *input, struct errmsg *errmsg)
{
    char *end;
    errno = 0;
    long long number = strtoll(input->text, &end, 10);
    if (end != input->text && !*end && !errno && number >= 0 && store_if_in_range(input, (uint64_t)number))
        return 0;
    return fail_range(input, "number", "", errmsg);
}

static int parse_size(const struct setting_input *input, struct errmsg *errmsg)
{
    uint64_t bytes;
    if (size_parse(input->text, &bytes) && store_if_in_range(input, bytes))
        return 0;
    return fail_range(input, "size", ", such as 512mb or 4gb", errmsg);
}

/* Besides the syntax of duration.h, accepts any number of strtod(3), such as .5 or 1e3, in seconds or milliseconds:
 * existing configurations may use those. */
static int parse_duration(const struct setting_input *input, struct errmsg *errmsg)
{
    const char *text = input->text;
    char *unit;
    double number = strtod(text, &unit);
    bool is_number = unit != text, is_ms = strcmp(unit, "ms") == 0;
    if (is_number && !*unit && input->setting->flags & SETTING_NEEDS_UNIT)
        return errmsg_set(errmsg, -EINVAL, "%s needs a unit: %.16sms or %.16ss", input->setting->name, text, text);
    int64_t ms;
    bool is_valid = duration_parse(text, &ms) == 0;
    if (!is_valid && is_number && (is_ms || !*unit || strcmp(unit, "s") == 0)) {
        number *= is_ms ? 1 : 1000;
        is_valid = number >= 0 && number <= UINT32_MAX;
        ms = is_valid ? (int64_t)number : 0;
    }
    if (is_valid && store_if_in_range(input, (uint64_t)ms))
        return 0;
    return fail_range(input, "duration", ", such as 500ms or 2s", errmsg);
}

static int parse_enum(const struct setting_input *input, struct errmsg *errmsg)
{
    const struct setting *setting = input->setting;
    char choices[CHOICES_TEXT_BYTES];
    for (size_t i = 0; input->text[0] && setting->choices[i]; i++)
        if (strcmp(input->text, setting->choices[i]) == 0) {
            store_integer(setting, input->field, i);
            return 0;
        }
    return errmsg_set(errmsg, -EINVAL, "%s takes %s, not '%s'", setting->name, format_choices(setting, choices),
                      input->text);
}

static int parse_string(const struct setting_input *input, struct errmsg *errmsg)
{
    const struct setting *setting = input->setting;
    if (strlen(input->text) >= setting->bytes)
        return errmsg_set(errmsg, -EINVAL, "%s is longer than %zu bytes", setting->name, setting->bytes - 1);
    strcpy(input->field, input->text);
    return 0;
}

static int parse_path(const struct setting_input *input, struct errmsg *errmsg)
{
    if (!input->text[0])
        return errmsg_set(errmsg, -EINVAL, "%s takes a path, but is empty", input->setting->name);
    int rc = tilde_check(input->text, errmsg);
    return rc < 0 ? rc : parse_string(input, errmsg);
}

static const struct {
    int (*parse)(const struct setting_input *input, struct errmsg *errmsg);
    const char *placeholder;
} types[SETTING_SECTION + 1] = {
    [SETTING_BOOL] = {parse_yes_no, "yes|no"},
    [SETTING_TRISTATE] = {parse_yes_no, "yes|no"},
    [SETTING_NUMBER] = {parse_number, "N"},
    [SETTING_SIZE] = {parse_size, "SIZE"},
    [SETTING_DURATION] = {parse_duration, "TIME"},
    [SETTING_ENUM] = {parse_enum, "MODE"},
    [SETTING_STRING] = {parse_string, "TEXT"},
    [SETTING_PATH] = {parse_path, "FILE"},
    [SETTING_CUSTOM] = {NULL, "VALUE"},
};

int setting_parse(const struct setting_input *input, struct errmsg *errmsg)
{
    CHECK(types[input->setting->type].parse);
    return types[input->setting->type].parse(input, errmsg);
}

/* --- one setting -------------------------------------------------------------------------------------------------- */

static void *field_of(const struct setting_ref *ref, size_t index)
{
    return (char *)ref->config + ref->setting->offset + index * ref->setting->bytes;
}

static uint32_t *count_of(const struct setting_ref *ref)
{
    return (uint32_t *)((char *)ref->config + ref->setting->count_offset);
}

static int set_value(const struct setting_ref *ref, const char *text, struct errmsg *errmsg)
{
    const struct setting *setting = ref->setting;
    size_t index = setting->capacity ? *count_of(ref) : 0;
    if (setting->capacity && index == setting->capacity)
        return errmsg_set(errmsg, -EINVAL, "%s has more than %zu entries", setting->name, setting->capacity);
    if (ref->running && setting->flags & SETTING_READS_FILE && setting_names_pipe(text)) {
        setting_copy(ref, ref->running);
        return 0;
    }
    if (ref->running && setting->flags & SETTING_READS_FILE && credential_check_current(text, errmsg) < 0)
        return -ESTALE;
    const struct setting_input input = {setting, ref->config, field_of(ref, index), text};
    int rc = setting->parse ? setting->parse(&input, errmsg) : setting_parse(&input, errmsg);
    if (rc < 0)
        return rc;
    if (setting->capacity)
        ++*count_of(ref);
    if (ref->table->on_set)
        ref->table->on_set(ref->config, setting);
    return 0;
}

/* A text with '@' is not split, because an error message would then show a part of its password. */
int setting_set(const struct setting_ref *ref, const char *text, struct errmsg *errmsg)
{
    if (!ref->setting->capacity || ref->setting->type == SETTING_SECTION || strchr(text, '@'))
        return set_value(ref, text, errmsg);
    char *list = strdup(text);
    if (!list)
        return errmsg_set(errmsg, -ENOMEM, "out of memory");
    uint32_t count = *count_of(ref);
    int rc = 0;
    for (char *rest = list_normalize(list); rc == 0 && rest;)
        rc = set_value(ref, strsep(&rest, ","), errmsg);
    if (rc < 0)
        *count_of(ref) = count;
    free(list);
    return rc;
}

bool setting_names_pipe(const char *path)
{
    struct stat file;
    return stat(path, &file) == 0 && !S_ISREG(file.st_mode) && !S_ISDIR(file.st_mode);
}

void setting_copy(const struct setting_ref *ref, const void *from)
{
    CHECK(!ref->setting->capacity);
    memcpy(field_of(ref, 0), (const char *)from + ref->setting->offset, ref->setting->bytes);
}

void setting_clear_list(const struct setting_ref *ref)
{
    if (ref->setting->capacity)
        *count_of(ref) = 0;
}

void *setting_last_element(const struct setting_ref *ref) { return field_of(ref, *count_of(ref) - 1); }

/* --- tables ------------------------------------------------------------------------------------------------------- */

static size_t append_refs(const struct setting_table *table, char *config, struct setting_ref *refs, size_t count)
{
    for (const struct setting *setting = table->rows; setting->name; setting++) {
        if (setting->type == SETTING_INCLUDE) {
            count = append_refs(setting->table, config ? config + setting->offset : NULL, refs, count);
            continue;
        }
        CHECK(count < SETTINGS_MAX);
        refs[count++] = (struct setting_ref){setting, table, config, NULL};
    }
    return count;
}

size_t settings_list(const struct setting_table *table, void *config, struct setting_ref ret_refs[SETTINGS_MAX])
{
    return append_refs(table, config, ret_refs, 0);
}

void settings_set_running(struct setting_ref *refs, size_t count, const void *config, const void *running)
{
    for (size_t i = 0; running && i < count; i++)
        refs[i].running = (const char *)running + ((const char *)refs[i].config - (const char *)config);
}

/* The result has no setting if the name is unknown. */
static struct setting_ref find_ref(const struct setting_table *table, void *config, const char *name)
{
    struct setting_ref refs[SETTINGS_MAX];
    size_t count = settings_list(table, config, refs);
    for (size_t i = 0; i < count; i++)
        if (strcmp(refs[i].setting->name, name) == 0)
            return refs[i];
    return (struct setting_ref){0};
}

const struct setting *settings_find(const struct setting_table *table, const char *name)
{
    return find_ref(table, NULL, name).setting;
}

int settings_set(const struct setting_table *table, void *config, const char *name, const char *text,
                 struct errmsg *errmsg)
{
    struct setting_ref ref = find_ref(table, config, name);
    return ref.setting ? setting_set(&ref, text, errmsg) : errmsg_set(errmsg, -EINVAL, "unknown setting '%s'", name);
}

void settings_set_defaults(const struct setting_table *table, void *config)
{
    struct setting_ref refs[SETTINGS_MAX];
    size_t count = settings_list(table, config, refs);
    for (const struct setting_ref *ref = refs; ref < refs + count; ref++)
        if (ref->setting->initial_text)
            CHECK(setting_set(ref, ref->setting->initial_text, NULL) == 0);
        else if (ref->setting->initial)
            store_integer(ref->setting, field_of(ref, 0), ref->setting->initial);
}

/* --- current values ----------------------------------------------------------------------------------------------- */

int setting_format_string(const void *field, struct buf *out) { return buf_printf(out, "%s", (const char *)field); }

static uint64_t load_integer(const struct setting *setting, const void *field)
{
    return setting->bytes == sizeof(uint64_t) ? *(const uint64_t *)field : *(const uint32_t *)field;
}

static int append_element(const struct setting *setting, const void *field, struct buf *out)
{
    static const char *const tristates[] = {[TRISTATE_UNSET] = "", [TRISTATE_NO] = "no", [TRISTATE_YES] = "yes"};
    char number[NUMBER_TEXT_BYTES];
    if (setting->format)
        return setting->format(field, out);
    switch (setting->type) {
    case SETTING_BOOL:
        return setting_format_string(*(const bool *)field ? "yes" : "no", out);
    case SETTING_TRISTATE:
        return setting_format_string(tristates[*(const enum tristate *)field], out);
    case SETTING_NUMBER:
    case SETTING_SIZE:
    case SETTING_DURATION:
        if (load_integer(setting, field) < setting->min) /* not set */
            return 0;
        return setting_format_string(format_number(setting, load_integer(setting, field), number), out);
    case SETTING_ENUM:
        return setting_format_string(setting->choices[load_integer(setting, field)], out);
    case SETTING_STRING:
    case SETTING_PATH:
        return setting_format_string(field, out);
    default:
        return setting_format_string("(not shown)", out);
    }
}

static int append_value(const struct setting_ref *ref, struct buf *out);

static int append_section(const struct setting_table *table, void *section, struct buf *out)
{
    struct setting_ref refs[SETTINGS_MAX];
    size_t count = settings_list(table, section, refs);
    int rc = buf_printf(out, " {");
    for (size_t i = 0; rc == 0 && i < count; i++) {
        size_t before = out->len;
        rc = buf_printf(out, " %s = ", refs[i].setting->name);
        size_t after = out->len;
        if (rc == 0)
            rc = append_value(&refs[i], out);
        if (out->len == after)
            out->len = before;
    }
    return rc < 0 ? rc : buf_printf(out, " }");
}

/* Includes secrets. */
static int append_value(const struct setting_ref *ref, struct buf *out)
{
    const struct setting *setting = ref->setting;
    size_t count = setting->capacity ? *count_of(ref) : 1;
    bool has_braces = count > 1 && setting->type != SETTING_SECTION;
    int rc = has_braces ? buf_printf(out, "{") : 0;
    for (size_t i = 0; rc == 0 && i < count; i++) {
        rc = i ? buf_printf(out, has_braces ? ", " : " ") : 0;
        if (rc == 0)
            rc = append_element(setting, field_of(ref, i), out);
        if (rc == 0 && setting->type == SETTING_SECTION)
            rc = append_section(setting->table, field_of(ref, i), out);
    }
    return rc == 0 && has_braces ? buf_printf(out, "}") : rc;
}

void setting_format_value(const struct setting_ref *ref, char ret_text[SETTING_VALUE_BYTES])
{
    if (ref->setting->effective) {
        char number[NUMBER_TEXT_BYTES];
        strcpy(ret_text, format_number(ref->setting, ref->setting->effective(ref->config), number));
        return;
    }

    struct buf text = {0};
    if (append_value(ref, &text) < 0)
        strcpy(ret_text, "(out of memory)");
    else if (text.len && ref->setting->flags & SETTING_SECRET)
        strcpy(ret_text, "hidden");
    else
        snprintf(ret_text, SETTING_VALUE_BYTES, "%.*s", (int)text.len, text.len ? text.data : "");
    buf_close(&text);
}

bool setting_equal(const struct setting_ref *a, const struct setting_ref *b)
{
    struct buf first = {0}, second = {0};
    bool is_equal = append_value(a, &first) == 0 && append_value(b, &second) == 0 &&
                    bytes_equal(buf_bytes(&first), buf_bytes(&second));
    buf_close(&first);
    buf_close(&second);
    return is_equal;
}

/* --- help --------------------------------------------------------------------------------------------------------- */

const char *setting_placeholder(const struct setting *setting)
{
    if (setting->flags & SETTING_SWITCH)
        return NULL;
    return setting->placeholder ? setting->placeholder : types[setting->type].placeholder;
}

/* Returns the default as text, or "" if the help text has to describe it. */
static const char *format_default(const struct setting *setting, char number[NUMBER_TEXT_BYTES])
{
    if (setting->initial_text)
        return setting->initial_text;
    if (setting->type == SETTING_ENUM)
        return setting->choices[setting->initial];
    if (setting->type == SETTING_BOOL && !(setting->flags & SETTING_SWITCH))
        return "no";
    return setting->initial ? format_number(setting, setting->initial, number) : "";
}

void setting_format_help(const struct setting *setting, char ret_help[SETTING_HELP_BYTES])
{
    char choices[CHOICES_TEXT_BYTES], number[NUMBER_TEXT_BYTES];
    const char *initial = format_default(setting, number);
    int len = snprintf(ret_help, SETTING_HELP_BYTES, "%s%s%s%s%s%s", setting->help, setting->choices ? ": " : "",
                       setting->choices ? format_choices(setting, choices) : "", initial[0] ? " (default: " : "",
                       initial, initial[0] ? ")" : "");
    CHECK(len < SETTING_HELP_BYTES);
}

/* Prints text from `column` on, and wraps it between words. The cursor is at column `at`. */
static void print_wrapped(FILE *file, const char *text, int at, int column)
{
    for (int len; *text; text += len + (text[len] == ' ')) {
        len = (int)strcspn(text, " ");
        if (at > column && at + 1 + len > HELP_COLUMNS) {
            fputc('\n', file);
            at = 0;
        }
        at += fprintf(file, "%*s%.*s", at < column ? column - at : 1, "", len, text);
    }
    fputc('\n', file);
}

void settings_print_help(FILE *file, const struct setting_table *table, const char *prefix, int column)
{
    struct setting_ref refs[SETTINGS_MAX];
    size_t count = settings_list(table, NULL, refs);
    for (size_t i = 0; i < count; i++) {
        char help[SETTING_HELP_BYTES];
        const char *placeholder = setting_placeholder(refs[i].setting);
        int at = fprintf(file, "%s%s%s%s", prefix, refs[i].setting->name, placeholder ? "=" : "",
                         placeholder ? placeholder : "");
        if (at >= column) {
            fputc('\n', file);
            at = 0;
        }
        setting_format_help(refs[i].setting, help);
        print_wrapped(file, help, at, column);
    }
}
