/* Tests which saved values a node uses if some of them conflict with its other settings. */
#include "kvcore/kvcored/saved_settings.h"

#include <setjmp.h>

#include <cmocka.h>

#define CACHE    "set maxmemory-policy allkeys-lru\n"
#define BUCKET   "set bucket /srv/kvfs\nset max-size 1gb\n"
#define CONFLICT "set http 192.0.2.1:80\n" /* needs a password */

static struct saved_settings settings;

static void set_base(const char *name, const char *value)
{
    assert_int_equal(settings_set(config_schema.table, &settings.base, name, value, NULL), 0);
}

static int setup(void **state)
{
    (void)state;
    log_open("test", LOG_LEVEL_NONE);
    memset(&settings, 0, sizeof settings);
    config_init(&settings.base);
    set_base("dir", "/var/lib/kvfs");
    return 0;
}

static void combine(const char *state)
{
    struct errmsg errmsg;
    saved_settings_combine(&settings, bytes_of(state));
    assert_int_equal(config_check(&settings.expected, &errmsg), 0);
}

static void an_unrelated_conflict_keeps_the_bucket(void **state)
{
    (void)state;
    combine(BUCKET CONFLICT CACHE);
    assert_int_equal(settings.expected.http.listen_count, 0);
    assert_string_equal(settings.expected.bucket, "/srv/kvfs");
    assert_int_equal(settings.expected.size_bytes_max, 1 << 30);
}

static void a_bucket_that_conflicts_keeps_the_other_values(void **state)
{
    (void)state;
    combine(BUCKET CONFLICT "set maxmemory 32mb\n");
    assert_string_equal(settings.expected.bucket, "");
    assert_int_equal(settings.expected.store.memory_bytes_max, 32 << 20);
}

static void saved_values_complete_a_configured_bucket(void **state)
{
    (void)state;
    set_base("bucket", "/srv/kvfs");
    combine(CONFLICT "set max-size 1gb\n" CACHE);
    assert_int_equal(settings.expected.size_bytes_max, 1 << 30);
}

static void a_conflict_never_replaces_the_endpoint_by_its_default(void **state)
{
    (void)state;
    set_base("maxmemory-policy", "allkeys-lru");
    set_base("bucket", "s3://cache");
    set_base("max-size", "1gb");
    set_base("s3-credentials", "/etc/kvfs/key");
    set_base("s3-addressing", "host"); /* needs a host name */
    saved_settings_combine(&settings, bytes_of("set s3-endpoint http://127.0.0.1:1\n"));
    assert_string_equal(settings.expected.s3.endpoint, "http://127.0.0.1:1");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(an_unrelated_conflict_keeps_the_bucket, setup),
        cmocka_unit_test_setup(a_bucket_that_conflicts_keeps_the_other_values, setup),
        cmocka_unit_test_setup(saved_values_complete_a_configured_bucket, setup),
        cmocka_unit_test_setup(a_conflict_never_replaces_the_endpoint_by_its_default, setup),
    };
    return cmocka_run_group_tests_name("saved_settings", tests, NULL, NULL);
}
