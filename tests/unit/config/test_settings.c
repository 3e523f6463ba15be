/* Tests the spellings that each type of setting accepts, on every setting of the three daemons. */
#include "kvcore/kvcored/config.h"
#include "kvcore/proxy/settings.h"
#include "sentinel/core/settings.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

#define COUNT(array) (sizeof(array) / sizeof(array)[0])
#define INVALID      UINT64_MAX
#define MIB          (1ull << 20)

static struct errmsg errmsg;

static const struct spelling {
    enum setting_type type;
    const char *text;
    uint64_t value;
    bool lacks_unit;
} spellings[] = {
#define ROW(type_, text_, value_)                                                                                      \
    {                                                                                                                  \
        .type = SETTING_##type_, .text = text_, .value = value_                                                        \
    }
#define BARE(text_, value_)                                                                                            \
    {                                                                                                                  \
        .type = SETTING_DURATION, .text = text_, .value = value_, .lacks_unit = true                                   \
    }
    ROW(DURATION, "500ms", 500),
    ROW(DURATION, "2s", 2000),
    ROW(DURATION, "1.5s", 1500),
    ROW(DURATION, "1m", 60000),
    ROW(DURATION, "0.5m", 30000),
    ROW(DURATION, "1s500ms", 1500),
    ROW(DURATION, "1h", 3600000),
    ROW(DURATION, "1d", 86400000),
    ROW(DURATION, "0ms", 0),
    ROW(DURATION, ".5s", 500),
    ROW(DURATION, "1e3ms", 1000),
    ROW(DURATION, "+2s", 2000),
    BARE("2", 2000),
    BARE("0.5", 500),
    BARE(".5", 500),
    BARE("1e1", 10000),
    ROW(DURATION, "", INVALID),
    ROW(DURATION, "s", INVALID),
    ROW(DURATION, "-1s", INVALID),
    ROW(DURATION, "2 s", INVALID),
    ROW(DURATION, "2sec", INVALID),
    ROW(DURATION, "1,5s", INVALID),
    ROW(DURATION, "nans", INVALID),
    ROW(DURATION, "1e99s", INVALID),
    ROW(SIZE, "4194304", 4 * MIB),
    ROW(SIZE, "4194304b", 4 * MIB),
    ROW(SIZE, "4mb", 4 * MIB),
    ROW(SIZE, "4M", 4 * MIB),
    ROW(SIZE, "4MiB", 4 * MIB),
    ROW(SIZE, "4Gi", 4ull << 30),
    ROW(SIZE, "4i", INVALID),
    ROW(SIZE, "4Gii", INVALID),
    ROW(SIZE, "4 MB", 4 * MIB),
    ROW(SIZE, "2.5g", 2560 * MIB),
    ROW(SIZE, "1.5TiB", 3ull << 39),
    ROW(SIZE, "0", 0),
    ROW(SIZE, "4", 4),
    ROW(SIZE, "", INVALID),
    ROW(SIZE, "mb", INVALID),
    ROW(SIZE, "4x", INVALID),
    ROW(SIZE, "4mbb", INVALID),
    ROW(SIZE, "4bib", INVALID),
    ROW(SIZE, "-4mb", INVALID),
    ROW(SIZE, "4,5mb", INVALID),
    ROW(SIZE, "99999999t", INVALID),
    ROW(SIZE, "99999999999999999999", INVALID),
    ROW(NUMBER, "0", 0),
    ROW(NUMBER, "2", 2),
    ROW(NUMBER, "+2", 2),
    ROW(NUMBER, "010", 10),
    ROW(NUMBER, "65536", 65536),
    ROW(NUMBER, "4294967298", 4294967298),
    ROW(NUMBER, "", INVALID),
    ROW(NUMBER, "-1", INVALID),
    ROW(NUMBER, "2x", INVALID),
    ROW(NUMBER, "2.0", INVALID),
    ROW(NUMBER, "99999999999999999999", INVALID),
    ROW(BOOL, "yes", true),
    ROW(BOOL, "no", false),
    ROW(BOOL, "true", true),
    ROW(BOOL, "false", false),
    ROW(BOOL, "", INVALID),
    ROW(BOOL, "maybe", INVALID),
    ROW(TRISTATE, "yes", TRISTATE_YES),
    ROW(TRISTATE, "no", TRISTATE_NO),
    ROW(TRISTATE, "true", TRISTATE_YES),
    ROW(TRISTATE, "false", TRISTATE_NO),
    ROW(TRISTATE, "", INVALID),
    ROW(ENUM, "", INVALID),
    ROW(ENUM, "other", INVALID),
    ROW(PATH, "", INVALID),
    ROW(PATH, "~/a", INVALID),
};

static uint64_t value_of(const struct setting_ref *ref)
{
    const void *field = (const char *)ref->config + ref->setting->offset;
    size_t bytes = ref->setting->bytes;
    return bytes == 8 ? *(const uint64_t *)field : bytes == 4 ? *(const uint32_t *)field : *(const uint8_t *)field;
}

/* A value outside the row's bounds must fail like an invalid one: with the setting's name or the value in the message,
 * and without changing the field. */
static void check_value(const struct setting_ref *ref, const char *text, uint64_t value)
{
    const struct setting *setting = ref->setting;
    bool is_valid = value != INVALID && value >= setting->min && (!setting->max || value <= setting->max);
    uint64_t before = value_of(ref);
    errmsg.text[0] = '\0';
    int rc = setting_set(ref, text, &errmsg);
    if (rc != (is_valid ? 0 : -EINVAL) || value_of(ref) != (is_valid ? value : before) ||
        (!is_valid && !strstr(errmsg.text, setting->type == SETTING_PATH && *text ? text : setting->name)))
        fail_msg("%s = '%s' gives %llu: %s", setting->name, text, (unsigned long long)value_of(ref), errmsg.text);
}

static void check_table(const struct setting_table *table, size_t config_bytes)
{
    struct setting_ref refs[SETTINGS_MAX];
    void *config = calloc(1, config_bytes);
    size_t count = settings_list(table, config, refs);
    for (const struct setting_ref *ref = refs; ref < refs + count; ref++) {
        const struct setting *setting = ref->setting;
        assert_ptr_equal(settings_find(table, setting->name), setting); /* the name is unique */
        for (const struct spelling *spelling = spellings; spelling < spellings + COUNT(spellings); spelling++) {
            bool is_ambiguous = spelling->lacks_unit && setting->flags & SETTING_NEEDS_UNIT;
            if (spelling->type == setting->type)
                check_value(ref, spelling->text, is_ambiguous ? INVALID : spelling->value);
        }
        for (size_t i = 0; setting->choices && setting->choices[i]; i++)
            check_value(ref, setting->choices[i], setting->choices[i][0] ? i : INVALID);
        const uint64_t edges[] = {setting->min - (setting->min > 0), setting->min, setting->max, setting->max + 1};
        for (size_t i = 0; setting->max && i < COUNT(edges); i++) {
            char text[32];
            snprintf(text, sizeof text, "%llu%s", (unsigned long long)edges[i],
                     setting->type == SETTING_DURATION ? "ms" : "");
            check_value(ref, text, edges[i]);
        }
        if (setting->type == SETTING_SECTION)
            check_table(setting->table, setting->bytes);
    }
    free(config);
}

static void all_settings_of_a_type_accept_the_same_spellings(void **state)
{
    (void)state;
    check_table(config_schema.table, sizeof(struct config));
    check_table(proxy_settings_schema.table, sizeof(struct proxy_settings));
    check_table(sentinel_settings_schema.table, sizeof(struct settings));
}

static void help_lists_the_choices_and_the_default(void **state)
{
    (void)state;
    static const char *const cases[][2] = {{"lease", "and locks (default: 10s)"},
                                           {"watch-history", "(default: 8mb)"},
                                           {"restored", "(default: no)"},
                                           {"tls-auth-clients", "set: no, optional or required"},
                                           {"log-level", ": error, warning, info or debug (default: info)"}};
    for (size_t i = 0; i < COUNT(cases); i++) {
        char help[SETTING_HELP_BYTES];
        setting_format_help(settings_find(config_schema.table, cases[i][0]), help);
        assert_true(strlen(help) >= strlen(cases[i][1]));
        assert_string_equal(help + strlen(help) - strlen(cases[i][1]), cases[i][1]);
    }
}

static void options_override_the_file_in_any_order(void **state)
{
    (void)state;
    static const char text[] = "listen = {a:1, b:2}\nlease = 2s\npriority = 7\n";
    static struct config config;
    char path[] = "/tmp/kvfs-test-settings-XXXXXX";
    int fd = mkstemp(path);
    assert_int_equal(write(fd, text, strlen(text)), strlen(text));
    close(fd);
    char *argv[] = {"kvcored", "--lease", "1m", "-l", "c:3", "-c", path, "--listen=d:4", NULL};
    config_load(&config, COUNT(argv) - 1, argv);
    unlink(path);
    assert_int_equal(config.lease_ms, 60000);
    assert_int_equal(config.priority, 7);
    assert_int_equal(config.listen_count, 2);
    assert_int_equal(config.listen[0].port, 3);
    assert_int_equal(config.listen[1].port, 4);
}

static void check_can_be_shown(const struct setting_table *table)
{
    struct setting_ref refs[SETTINGS_MAX];
    for (size_t i = 0, count = settings_list(table, NULL, refs); i < count; i++) {
        const struct setting *setting = refs[i].setting;
        if ((setting->type == SETTING_CUSTOM || setting->type == SETTING_SECTION) && !setting->format)
            fail_msg("%s has no format function", setting->name);
        if (strstr(setting->name, "password") && !(setting->flags & SETTING_SECRET))
            fail_msg("%s is not secret", setting->name);
        if (setting->type == SETTING_SECTION)
            check_can_be_shown(setting->table);
    }
}

static void every_setting_can_be_shown_and_every_password_is_secret(void **state)
{
    (void)state;
    check_can_be_shown(config_schema.table);
    check_can_be_shown(proxy_settings_schema.table);
    check_can_be_shown(sentinel_settings_schema.table);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(all_settings_of_a_type_accept_the_same_spellings),
        cmocka_unit_test(help_lists_the_choices_and_the_default),
        cmocka_unit_test(options_override_the_file_in_any_order),
        cmocka_unit_test(every_setting_can_be_shown_and_every_password_is_secret),
    };
    return cmocka_run_group_tests_name("settings", tests, NULL, NULL);
}
