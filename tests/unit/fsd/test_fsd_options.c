/* Tests the command lines of kvfs and mount.kvfs, and the messages about mount points. */
#include "fsd/host/mountinfo.h"
#include "fsd/host/mountpoint.h"
#include "fsd/options.h"
#include "kvcore/base/error.h"
#include "kvcore/engine/store_config.h"

#include <setjmp.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cmocka.h>

static struct options options;
static struct errmsg errmsg;
static bool is_root;

/* Parses a command line whose arguments are separated by single spaces. */
static int parse(const char *line)
{
    static char copy[1024];
    char *argv[32];
    int argc = 0;
    snprintf(copy, sizeof copy, "%s", line);
    for (char *arg = strtok(copy, " "); arg; arg = strtok(NULL, " "))
        argv[argc++] = arg;
    options_close(&options);
    options = (struct options){0};
    errmsg.text[0] = '\0';
    return options_parse(argc, argv, is_root, &store_config_table, &options, &errmsg);
}

static int close_options(void **state)
{
    (void)state;
    options_close(&options);
    options = (struct options){0};
    return 0;
}

static const char *fuse_options(void) { return options.mount_options.data ? options.mount_options.data : ""; }

static void selinux_contexts_may_contain_quoted_commas(void **state)
{
    (void)state;
    assert_int_equal(parse("kvfs /d /m -o context=\"u:r:t:s0:c1,c2\",ro,fscontext=u:r:t:s0,seclabel"), 0);
    assert_string_equal(options.selinux_options.data, ",context=\"u:r:t:s0:c1\\,c2\",fscontext=u:r:t:s0");
    assert_true(options.mount_flags & MS_RDONLY);
    assert_int_equal(parse("kvfs /d /m -o context=\"u:r:t,ro"), -EINVAL);
    assert_int_equal(parse("kvfs /d /m -o defcontext=\"u\"r"), -EINVAL);
    assert_int_equal(parse("kvfs /d /m -o rootcontext="), -EINVAL);
    assert_int_equal(parse("kvfs /d /m -o context=u:r:t:s0:c1,c2"), -EINVAL);
    assert_non_null(strstr(errmsg.text, "double quotes"));
    assert_int_equal(parse("kvfs /d /m -o context=u:r:t:s0,cache"), -EINVAL);
    assert_null(strstr(errmsg.text, "double quotes"));
    assert_int_equal(parse("kvfs redis://cache /m -o sep=\",prefix=\""), 0);
    assert_string_equal(options.redis.separator, "\"");
}

static void descriptor_replaces_the_mount_point(void **state)
{
    (void)state;
    assert_int_equal(parse("kvfs /d /dev/fd/777 -o mountpoint=/m"), 0);
    assert_int_equal(options.passed_fd, 777);
    assert_string_equal(options.mountpoint, "/m");
    assert_int_equal(parse("kvfs /d /dev/fd/777/below"), 0);
    assert_int_equal(options.passed_fd, 0);
    assert_int_equal(parse("kvfs /d /dev/fd/1"), -EINVAL);
    assert_int_equal(parse("kvfs /d /m -o mountpoint=/m"), -EINVAL);
    assert_int_equal(parse("kvfs /d /dev/fd/777 -o auto_unmount"), -EINVAL);
    assert_int_equal(parse("kvfs /d /dev/fd/777 -o noallow_other"), -EINVAL);
}

static void redis_address_takes_its_own_options(void **state)
{
    (void)state;
    assert_int_equal(parse("mount.kvfs redis://:secret@cache/2 /mnt -o rw,sep=::,prefix=app::,soft,user=me"), 0);
    assert_true(options.is_redis);
    assert_string_equal(options.redis.separator, "::");
    assert_string_equal(options.redis.prefix, "app::");
    assert_string_equal(options.redis.url.login.user, "me");
    assert_int_equal(options.redis.url.db, 2);
    assert_int_equal(parse("kvfs redis://cache /mnt"), 0);
    assert_string_equal(options.redis.separator, "/");
}

static void options_of_the_other_kind_of_store_are_rejected(void **state)
{
    (void)state;
    static const char *const cases[][2] = {
        {"kvfs kv://store /mnt -o sep=:", "option sep: applies only to a mount of Redis"},
        {"kvfs /data /mnt -o prefix=a", "option prefix: applies only to a mount of Redis"},
        {"kvfs redis://cache /mnt -o sep=%", "option sep: must not contain %"},
        {"kvfs redis://cache /mnt -o sep=0123456789012345678901234567890123", "option sep: longer than 31"},
        {"kvfs redis://cache /mnt -o writeback", "option writeback: "},
        {"kvfs redis://cache /mnt -o cache-size=64M", "option cache-size: "},
        {"kvfs redis://cache /mnt -o replica", "option replica: "},
        {"kvfs redis://cache /mnt -o submounts", "option submounts: "},
        {"kvfs redis://cache /mnt -o sync", "option sync: "},
        {"kvfs redis://cache /mnt -o http=127.0.0.1:0", "option http: "},
        {"kvfs redis://cache /mnt -o maxmemory=1G", "configure Redis instead"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        assert_int_equal(parse(cases[i][0]), -EINVAL);
        assert_non_null(strstr(errmsg.text, cases[i][1]));
    }
}

/* Returns a valid use of the row. */
static const char *example_of(const struct mount_option *row)
{
    static char text[64];
    if (!row->syntax[0])
        return !row->table                       ? "maxmemory=1G"
               : row->table == &tls_client_table ? "tls-protocols=TLSv1.3"
                                                 : "http=[::1]:0";
    snprintf(text, sizeof text, "%.*s%s", (int)strcspn(row->syntax, "="), row->syntax,
             strchr(row->syntax, '=') ? "=7" : "");
    return text;
}

static int parse_example(const char *start, const struct mount_option *row)
{
    char line[256];
    snprintf(line, sizeof line, "%s -o %s", start, example_of(row));
    return parse(line);
}

static void every_row_is_parsed_and_has_help_and_a_remount_rule(void **state)
{
    (void)state;
    char help[16384] = "", line[64];
    FILE *file = fmemopen(help, sizeof help, "w");
    option_table_print_help(file, &store_config_table);
    fclose(file);
    for (const struct mount_option *row = option_table; row->syntax; row++) {
        assert_int_equal(parse_example("kvfs /m -o remount", row), 0);
        assert_ptr_equal(options.given->next->row, row);
        snprintf(line, sizeof line, "  -o %s", row->syntax);
        assert_true(row->type == OPTION_IGNORED || strstr(help, line));
        /* A remount changes only the flags, so it must not silently accept an option with a lasting effect. */
        if (row->remount == REMOUNT_ACCEPT && row->bytes)
            assert_true(row->offset == offsetof(struct options, remount) || options.nonempty);
        if (row->type == OPTION_FEATURE || row->type == OPTION_SIZE || row->given_offset) {
            char *config = options_text(&options, NULL);
            snprintf(line, sizeof line, "\n%.*s: ", (int)strcspn(row->syntax, "="), row->syntax);
            assert_non_null(strstr(config, line));
            free(config);
        }
    }
}

static void every_row_applies_to_the_mounts_that_it_declares(void **state)
{
    (void)state;
    static const struct {
        const char *line;
        enum mount_kind kinds[3];
    } mounts[] = {
        {"kvfs /d /m", {ON_EMBEDDED, ON_DIRECTORY}},
        {"kvfs kv://h /m", {ON_SERVER, ON_DIRECTORY}},
        {"kvfs redis://h /m", {ON_REDIS, ON_DIRECTORY}},
        {"kvfs kv://h /dev/fd/777", {ON_SERVER, ON_PASSED_FD}},
        {"mount.kvfs /d /m -o at=1", {ON_EMBEDDED, ON_PAST, ON_DIRECTORY}},
    };
    for (const struct mount_option *row = option_table; row->syntax; row++)
        for (size_t i = 0; i < sizeof mounts / sizeof mounts[0]; i++) {
            const char *error = NULL, *warning = row->warning[ON_ANY];
            for (int k = 0; k < 3; k++) {
                error = error ? error : row->error[mounts[i].kinds[k]];
                warning = warning ? warning : row->warning[mounts[i].kinds[k]];
            }
            /* Credentials also depend on files, and on each other. */
            bool is_credential = row->type == OPTION_PASSWORD_FILE || row->type == OPTION_USER ||
                                 row->type == OPTION_TLS || row->table == &tls_client_table;
            int rc = parse_example(mounts[i].line, row);
            if (error ? rc != -EINVAL || !strstr(errmsg.text, error) : rc < 0 && !is_credential)
                fail_msg("%s -o %s: %s", mounts[i].line, example_of(row), rc < 0 ? errmsg.text : "accepted");
            if (rc == 0 && (warning || !row->warning[ON_NO_SELINUX]))
                assert_ptr_equal(options_find_reason(&options, row->warning), warning);
        }
    assert_int_equal(parse("kvfs redis://h /m -o sync,async"), 0);
}

static void two_operands_are_store_and_mount_point(void **state)
{
    (void)state;
    assert_int_equal(parse("kvfs kv://host:1234 /mnt"), 0);
    assert_int_equal(options.store.kind, ADDRESS_TCP);
    assert_int_equal(options.store.port, 1234);
    assert_string_equal(options.mountpoint, "/mnt");
    assert_int_equal(options.timeout_ms, 0);
    assert_false(options.foreground);
}

static void single_operand_mounts_the_default_store(void **state)
{
    (void)state;
    setenv("XDG_DATA_HOME", "/data", 1);
    setenv("KV_STORE", "kv://host", 1);
    assert_int_equal(parse("kvfs /mnt"), 0);
    assert_int_equal(options.store.kind, ADDRESS_TCP);
    setenv("KV_STORE", "", 1);
    assert_int_equal(parse("kvfs /mnt"), -EINVAL);
    unsetenv("KV_STORE");
    assert_int_equal(parse("kvfs /mnt"), 0);
    assert_int_equal(options.store.kind, ADDRESS_DIRECTORY);
    assert_string_equal(options.store.path, "/data/kvfs");
    unsetenv("XDG_DATA_HOME");
    setenv("HOME", "/home/u", 1);
    assert_int_equal(parse("kvfs /mnt"), 0);
    assert_string_equal(options.store.path, "/home/u/.local/share/kvfs");
    unsetenv("HOME");
    assert_int_equal(parse("kvfs /mnt"), -EINVAL);
    assert_non_null(strstr(errmsg.text, "no store given"));
}

static void relative_paths_become_absolute(void **state)
{
    (void)state;
    assert_int_equal(chdir("/usr"), 0);
    assert_int_equal(parse("kvfs data mnt"), 0);
    assert_string_equal(options.store.path, "/usr/data");
    assert_string_equal(options.store.text, "/usr/data");
    assert_string_equal(options.mountpoint, "/usr/mnt");
    assert_int_equal(parse("kvfs kv+unix://s.sock mnt"), 0);
    assert_string_equal(options.store.path, "/usr/s.sock");
}

static void password_is_omitted_from_the_mount_source(void **state)
{
    (void)state;
    assert_int_equal(parse("kvfs kv://:geheim@host /mnt"), 0);
    assert_string_equal(options.store.login.password, "geheim");
    assert_null(strstr(options.store.text, "geheim"));
}

static void options_are_accepted_in_any_position_and_form(void **state)
{
    (void)state;
    assert_int_equal(parse("kvfs -o ro,uid=5 /s -f /mnt -oallow_other,gid=6 -o umask=027"), 0);
    assert_string_equal(fuse_options(), ",ro,allow_other");
    assert_true(options.view.has_uid && options.view.has_gid && options.view.has_umask);
    assert_int_equal(options.view.uid, 5);
    assert_int_equal(options.view.gid, 6);
    assert_int_equal(options.view.umask, 027);
    assert_true(options.foreground);
    assert_int_equal(parse("kvfs -- -s -m"), 0);
    assert_non_null(strstr(options.mountpoint, "/-m"));
}

/* mount(8) passes rw by default. */
static void mount_of_a_replica_is_read_only(void **state)
{
    (void)state;
    assert_int_equal(parse("mount.kvfs kv://a,b /mnt -o rw,replica"), 0);
    assert_true(options.from_replica);
    assert_true(options.mount_flags & MS_RDONLY);
    assert_string_equal(options.mount_options.data + options.mount_options.len - 3, ",ro");
    assert_int_equal(parse("kvfs kv://a,b /mnt"), 0);
    assert_false(options.from_replica || options.mount_flags & MS_RDONLY);
    assert_int_equal(parse("kvfs /data /mnt -o replica"), -EINVAL);
    assert_non_null(strstr(errmsg.text, "an embedded store has no replicas"));
}

static void soft_enables_the_timeout_and_hard_disables_it(void **state)
{
    (void)state;
    assert_int_equal(parse("kvfs /s /mnt -o soft"), 0);
    assert_int_equal(options.timeout_ms, 15000);
    assert_int_equal(parse("kvfs /s /mnt -o timeo=7,soft"), 0);
    assert_int_equal(options.timeout_ms, 7000);
    assert_int_equal(parse("kvfs /s /mnt -o timeo=7"), 0);
    assert_int_equal(options.timeout_ms, 0);
    assert_int_equal(parse("kvfs /s /mnt -o soft,hard"), 0);
    assert_int_equal(options.timeout_ms, 0);
}

static void submounts_with_soft_is_rejected_for_a_server(void **state)
{
    (void)state;
    assert_int_equal(parse("kvfs kv://h /mnt -o submounts,soft"), -EINVAL);
    assert_non_null(strstr(errmsg.text, "submounts and soft conflict"));
    assert_int_equal(parse("kvfs kv://h /mnt -o submounts,soft,hard"), 0);
    assert_int_equal(parse("kvfs /s /mnt -o submounts,soft"), 0);
}

static void notify_takes_paths_inside_the_mount(void **state)
{
    (void)state;
    assert_int_equal(parse("kvfs /d /m -o notify=/a//./b/"), 0);
    assert_string_equal(options.notify.data, "a/b");
    assert_int_equal(parse("kvfs /d /m -o notify=/"), 0);
    assert_true(options.notify_count == 1 && !options.notify.data[0]);
    assert_int_equal(parse("kvfs /d /m -o notify="), -EINVAL);
    assert_int_equal(parse("kvfs /d /m -o keeper="), -EINVAL);
    assert_int_equal(parse("kvfs /d /dev/fd/3 -o mountpoint="), 0);
    assert_int_equal(parse("kvfs /d /m -o notify=a/../b"), -EINVAL);
    assert_int_equal(parse("kvfs /d /m -o notify=a,notify=b,ro"), 0);
    assert_true(bytes_equal(buf_bytes(&options.notify), bytes_make("a\0b", 4)));
    assert_int_equal(parse("kvfs kv://server /m -o notify=a,replica"), -EINVAL);
    assert_int_equal(parse("kvfs /d /mnt/kv -o notify=/mnt/kv/config"), -EINVAL);
    assert_non_null(strstr(errmsg.text, "use notify=config"));
}

static void cache_size_takes_a_size(void **state)
{
    (void)state;
    assert_int_equal(parse("kvfs kv://h /mnt -o cache-size=much"), -EINVAL);
    assert_non_null(strstr(errmsg.text, "cache-size=much: not a size"));
    assert_int_equal(parse("kvfs kv://h /mnt -o cache-size=1G"), 0);
    assert_int_equal(options.cache_bytes, 1 << 30);
}

static void unknown_option_is_rejected_by_name(void **state)
{
    (void)state;
    static const char *const lines[] = {"kvfs /s /mnt -o ro,frobnicate", "kvfs /s /mnt --frobnicate",
                                        "kvfs -frobnicate /s /mnt", "kvfs /s /mnt -o frobnicate=1"};
    for (size_t i = 0; i < sizeof lines / sizeof lines[0]; i++) {
        assert_int_equal(parse(lines[i]), -EINVAL);
        assert_non_null(strstr(errmsg.text, "frobnicate"));
    }
    assert_int_equal(parse("kvfs /s /mnt -o rox"), -EINVAL);
    assert_int_equal(parse("kvfs /s /mnt -o uid"), -EINVAL);
}

static void invalid_numbers_are_rejected(void **state)
{
    (void)state;
    static const char *const bad[] = {"uid=x",      "uid=",    "uid=-1",   "gid=4294967295",    "umask=8",
                                      "umask=1000", "timeo=0", "timeo=1s", "uid=1 /more /names"};
    for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
        char line[128];
        snprintf(line, sizeof line, "kvfs /s /mnt -o %s", bad[i]);
        assert_int_equal(parse(line), -EINVAL);
        assert_true(errmsg.text[0]);
    }
}

static void wrong_number_of_operands_is_rejected(void **state)
{
    (void)state;
    assert_int_equal(parse("kvfs"), -EINVAL);
    assert_int_equal(parse("kvfs /a /b /c"), -EINVAL);
    assert_non_null(strstr(errmsg.text, "/c"));
    assert_int_equal(parse("kvfs /s /mnt -o"), -EINVAL);
}

static void missing_empty_or_swapped_operand_is_diagnosed(void **state)
{
    (void)state;
    assert_int_equal(parse("kvfs kv://:geheim@host"), -EINVAL);
    assert_non_null(strstr(errmsg.text, "only a store is given"));
    assert_null(strstr(errmsg.text, "geheim"));
    assert_int_equal(parse("kvfs /mnt kv://:geheim@host"), -EINVAL);
    assert_non_null(strstr(errmsg.text, "the store comes first"));
    assert_null(strstr(errmsg.text, "geheim"));
    char *const no_mountpoint[] = {"kvfs", "/s", ""}, *const no_store[] = {"kvfs", "", "/mnt"};
    assert_int_equal(options_parse(3, (char **)no_mountpoint, false, &store_config_table, &options, &errmsg), -EINVAL);
    assert_non_null(strstr(errmsg.text, "mount point's name is empty"));
    assert_int_equal(options_parse(3, (char **)no_store, false, &store_config_table, &options, &errmsg), -EINVAL);
    assert_non_null(strstr(errmsg.text, "store's name is empty"));
}

static void flags_are_not_accepted_as_mount_options(void **state)
{
    (void)state;
    static const char *const lines[] = {"kvfs /s /mnt -o -f",       "kvfs /s /mnt -o --help", "kvfs /s /mnt -o ro,-V",
                                        "mount.kvfs /s /mnt -o -s", "kvfs /s /mnt -x-",       "kvfs -o -h"};
    for (size_t i = 0; i < sizeof lines / sizeof lines[0]; i++) {
        assert_int_equal(parse(lines[i]), -EINVAL);
        assert_non_null(strstr(errmsg.text, "unknown option"));
    }
}

static void missing_and_surplus_values_are_named(void **state)
{
    (void)state;
    assert_int_equal(parse("kvfs kv://h /mnt -o cache-size"), -EINVAL);
    assert_non_null(strstr(errmsg.text, "cache-size: needs a value"));
    assert_int_equal(parse("kvfs kv://h /mnt -o writeback=no"), -EINVAL);
    assert_non_null(strstr(errmsg.text, "writeback=no: takes no value"));
}

static void arguments_from_mount_are_accepted(void **state)
{
    (void)state;
    assert_int_equal(parse("/sbin/mount.kvfs kv://h /mnt -v -N /proc/1/ns/mnt -t kvfs -o "
                           "rw,nosuid,dev,noauto,user=joe,nofail,_netdev,x-systemd.automount,defaults,comment=a"),
                     0);
    assert_string_equal(fuse_options(), ",rw,nosuid,dev");
    assert_string_equal(options.mountpoint, "/mnt");
    assert_false(options.fake);
}

static void allow_other_is_the_default_for_root(void **state)
{
    (void)state;
    is_root = true;
    assert_int_equal(parse("kvfs /s /mnt"), 0);
    assert_string_equal(fuse_options(), ",allow_other");
    assert_int_equal(parse("kvfs /s /mnt -o allow_other,noallow_other"), 0);
    assert_string_equal(fuse_options(), "");
    is_root = false;
    assert_int_equal(parse("kvfs /s /mnt"), 0);
    assert_string_equal(fuse_options(), "");
}

static void remount_accepts_the_options_that_mount_passes(void **state)
{
    (void)state;
    assert_int_equal(parse("kvfs /s /mnt -o ro,noatime,remount,user_id=0,group_id=0,default_permissions,allow_other,"
                           "max_read=1048576,dev,suid"),
                     0);
    assert_true(options.remount);
    assert_int_equal(options.mount_flags, MS_RDONLY);
    assert_int_equal(parse("mount.kvfs /s /mnt -o rw,remount,noexec,sync,uid=5"), 0);
    assert_int_equal(options.mount_flags, MS_NOSUID | MS_NODEV | MS_NOEXEC | MS_SYNCHRONOUS);
    setenv("KV_STORE", "", 1); /* a remount ignores the variable */
    assert_int_equal(parse("kvfs /mnt -o remount,ro"), 0);
    unsetenv("KV_STORE");
}

static void the_last_option_wins(void **state)
{
    (void)state;
    assert_int_equal(parse("kvfs /s /mnt -o ro,rw,suid,nosuid -o sync,async,dev,nodev,exec,noexec"), 0);
    assert_int_equal(options.mount_flags, MS_NOSUID | MS_NODEV | MS_NOEXEC);
    assert_int_equal(parse("kvfs /s /mnt -o rw,ro,nosuid,suid -o async,sync,nodev,dev,noexec,exec"), 0);
    assert_int_equal(options.mount_flags, MS_RDONLY | MS_SYNCHRONOUS);
}

static void f_means_fake_for_the_mount_helper_and_foreground_otherwise(void **state)
{
    (void)state;
    assert_int_equal(parse("/sbin/mount.kvfs kv://h /mnt -f"), 0);
    assert_true(options.fake && !options.foreground);
    assert_int_equal(parse("kvfs kv://h /mnt -f"), 0);
    assert_true(!options.fake && options.foreground);
    assert_int_equal(parse("kvfs kv://h /mnt -d"), 0);
    assert_true(options.foreground && options.debug);
}

static void sloppy_mount_ignores_unknown_options(void **state)
{
    (void)state;
    assert_int_equal(parse("mount.kvfs kv://h /mnt -s -o frobnicate,ro"), 0);
    assert_string_equal(fuse_options(), ",ro");
}

static void help_and_version_need_no_operands(void **state)
{
    (void)state;
    assert_int_equal(parse("kvfs -h"), 0);
    assert_true(options.help);
    assert_int_equal(parse("kvfs --version"), 0);
    assert_true(options.version);
}

/* --- mount points --- */

static const char mountinfo[] = "22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw\n"
                                "40 22 0:41 / /mnt/with\\040space rw,nosuid - fuse.kvfs kv://h rw,user_id=0\n"
                                "41 22 0:42 / /mnt/other rw - fuse.sshfs h: rw\n"
                                "42 22 0:43 / /mnt/plain rw shared:7 master:2 - fuse.kvfs /data rw\n"
                                "a line that is damaged - fuse.kvfs\n";

static void store_is_found_among_the_mounts(void **state)
{
    (void)state;
    char path[64] = "";
    assert_true(mountinfo_find_store("kv://h", mountinfo, path, sizeof path));
    assert_string_equal(path, "/mnt/with space");
    assert_false(mountinfo_find_store("kv://", mountinfo, path, sizeof path));
    assert_false(mountinfo_find_store("h:", mountinfo, path, sizeof path));
    assert_true(mountinfo_find_store("kv://h/jobs", mountinfo, path, sizeof path)); /* a subdirectory of the store */
    assert_false(mountinfo_find_store("kv://host", mountinfo, path, sizeof path));
    assert_false(mountinfo_find_store("/data/below", mountinfo, path, sizeof path));
    assert_true(mountinfo_find_store("kv://h:7400", mountinfo, path, sizeof path));
}

static void append_path(void *user, const char *path) { assert_int_equal(buf_printf(user, "%s;", path), 0); }

static void bind_mount_sources_and_mount_points_are_found(void **state)
{
    (void)state;
    struct buf paths = {0};
    mountinfo_visit_dirs("0:43",
                         "50 42 0:50 / /mnt/a/b rw - tmpfs none rw\n"
                         "42 22 0:43 / /mnt rw - fuse.kvfs kv://h rw\n"
                         "43 22 0:43 /with\\040space / rw - fuse.kvfs kv://h rw\n"
                         "51 43 0:51 / /proc rw - proc proc rw\n"
                         "52 42 0:52 / /mnt rw - tmpfs over-the-root rw\n"
                         "53 22 0:53 /other /mnt2 rw - tmpfs none rw\n",
                         append_path, &paths);
    assert_string_equal(paths.data, "/with space;/a/b;/with space/proc;");
    buf_close(&paths);
}

/* Two addresses of the same shard may list different nodes. */
static void shard_is_found_by_any_node_in_common(void **state)
{
    (void)state;
    static const char shard[] = "40 22 0:41 / /mnt/shard rw - fuse.kvfs kv://a,b:7401,c/jobs rw\n";
    char path[64] = "";
    assert_true(mountinfo_find_store("kv://x,b:7401", shard, path, sizeof path));
    assert_true(mountinfo_find_store("kv://c/jobs/today", shard, path, sizeof path));
    assert_false(mountinfo_find_store("kv://b", shard, path, sizeof path));
    assert_false(mountinfo_find_store("kv://a,b:7401/other", shard, path, sizeof path));
    assert_true(mountinfo_find_root("kv://b:7401/jobs/today", shard, path, sizeof path));
    assert_string_equal(path, "/mnt/shard/today");
    assert_false(mountinfo_find_root("kv://a,b:7401,c", shard, path, sizeof path));
}

static void root_of_a_store_is_found_below_a_mount(void **state)
{
    (void)state;
    static const char subdir[] = "40 22 0:41 / /mnt/part rw - fuse.kvfs kv://h/a%20b rw\n";
    char path[64] = "";
    assert_true(mountinfo_find_root("kv://h", mountinfo, path, sizeof path));
    assert_string_equal(path, "/mnt/with space");
    assert_true(mountinfo_find_root("kv://h/a%20b/c", mountinfo, path, sizeof path));
    assert_string_equal(path, "/mnt/with space/a b/c");
    assert_true(mountinfo_find_root("kv://h/a%20b/c", subdir, path, sizeof path));
    assert_string_equal(path, "/mnt/part/c");
    assert_false(mountinfo_find_root("kv://h", subdir, path, sizeof path));
    assert_false(mountinfo_find_root("kv://other", mountinfo, path, sizeof path));
}

static void kvfs_is_found_among_the_mounts(void **state)
{
    (void)state;
    char device[32] = "";
    assert_true(mountinfo_find_device("/mnt/with space", mountinfo, device, sizeof device));
    assert_string_equal(device, "0:41");
    assert_true(mountinfo_find_device("/mnt/plain", mountinfo, device, sizeof device));
    assert_string_equal(device, "0:43");
    assert_false(mountinfo_find_device("/mnt/other", mountinfo, device, sizeof device));
    assert_false(mountinfo_find_device("/mnt", mountinfo, device, sizeof device));
    assert_false(mountinfo_find_device("/mnt", "", device, sizeof device));
}

static void mount_is_found_at_its_current_path(void **state)
{
    (void)state;
    static const char covered[] =
        "42 22 0:43 / /mnt rw - fuse.kvfs /data rw\n43 42 0:44 / /mnt rw - ext4 /dev/sdb rw\n";
    static const char bound[] =
        "41 22 0:43 /d /srv rw - fuse.kvfs /data rw\n42 22 0:43 / /mnt rw - fuse.kvfs /data rw\n";
    char path[64] = "/mnt/before";
    assert_true(mountinfo_find_path("0:43", mountinfo, path, sizeof path));
    assert_string_equal(path, "/mnt/plain");
    assert_false(mountinfo_find_path("0:99", mountinfo, path, sizeof path));
    strcpy(path, "/mnt");
    assert_false(mountinfo_find_path("0:43", covered, path, sizeof path));
    assert_true(mountinfo_find_path("0:43", bound, path, sizeof path));
    assert_string_equal(path, "/mnt");
}

static int check(const char *path, bool nonempty)
{
    char real[4096];
    return mountpoint_check(path, nonempty, real, sizeof real, &errmsg);
}

static void unsuitable_mount_points_are_rejected_with_a_reason(void **state)
{
    (void)state;
    char dir[] = "/tmp/test_fsd_XXXXXX", path[64];
    assert_non_null(mkdtemp(dir));
    assert_int_equal(check(dir, false), 0);
    snprintf(path, sizeof path, "%s/file", dir);
    assert_int_equal(check(path, false), -ENOENT);
    assert_non_null(strstr(errmsg.text, "does not exist"));
    FILE *file = fopen(path, "w");
    assert_non_null(file);
    fclose(file);
    assert_int_equal(check(path, false), -ENOTDIR);
    assert_int_equal(check(dir, false), -ENOTEMPTY);
    assert_non_null(strstr(errmsg.text, "not empty"));
    assert_int_equal(check(dir, true), 0);
    unlink(path);
    rmdir(dir);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_row_is_parsed_and_has_help_and_a_remount_rule),
        cmocka_unit_test(every_row_applies_to_the_mounts_that_it_declares),
        cmocka_unit_test(two_operands_are_store_and_mount_point),
        cmocka_unit_test(single_operand_mounts_the_default_store),
        cmocka_unit_test(relative_paths_become_absolute),
        cmocka_unit_test(password_is_omitted_from_the_mount_source),
        cmocka_unit_test(options_are_accepted_in_any_position_and_form),
        cmocka_unit_test(mount_of_a_replica_is_read_only),
        cmocka_unit_test(soft_enables_the_timeout_and_hard_disables_it),
        cmocka_unit_test(submounts_with_soft_is_rejected_for_a_server),
        cmocka_unit_test(cache_size_takes_a_size),
        cmocka_unit_test(notify_takes_paths_inside_the_mount),
        cmocka_unit_test(unknown_option_is_rejected_by_name),
        cmocka_unit_test(selinux_contexts_may_contain_quoted_commas),
        cmocka_unit_test(descriptor_replaces_the_mount_point),
        cmocka_unit_test(redis_address_takes_its_own_options),
        cmocka_unit_test(options_of_the_other_kind_of_store_are_rejected),
        cmocka_unit_test(invalid_numbers_are_rejected),
        cmocka_unit_test(wrong_number_of_operands_is_rejected),
        cmocka_unit_test(missing_empty_or_swapped_operand_is_diagnosed),
        cmocka_unit_test(flags_are_not_accepted_as_mount_options),
        cmocka_unit_test(missing_and_surplus_values_are_named),
        cmocka_unit_test(arguments_from_mount_are_accepted),
        cmocka_unit_test(allow_other_is_the_default_for_root),
        cmocka_unit_test(remount_accepts_the_options_that_mount_passes),
        cmocka_unit_test(the_last_option_wins),
        cmocka_unit_test(f_means_fake_for_the_mount_helper_and_foreground_otherwise),
        cmocka_unit_test(sloppy_mount_ignores_unknown_options),
        cmocka_unit_test(help_and_version_need_no_operands),
        cmocka_unit_test(store_is_found_among_the_mounts),
        cmocka_unit_test(bind_mount_sources_and_mount_points_are_found),
        cmocka_unit_test(shard_is_found_by_any_node_in_common),
        cmocka_unit_test(root_of_a_store_is_found_below_a_mount),
        cmocka_unit_test(kvfs_is_found_among_the_mounts),
        cmocka_unit_test(mount_is_found_at_its_current_path),
        cmocka_unit_test(unsuitable_mount_points_are_rejected_with_a_reason),
    };
    return cmocka_run_group_tests_name("fsd_options", tests, NULL, close_options);
}
