/* Fuzzes the command line of kvfs. It must be rejected with a message, or produce consistent options that the flag -s
 * does not change. The options for libfuse must agree with the flags for mount(2).
 */
#include "fsd/options.h"
#include "kvcore/base/check.h"
#include "kvcore/engine/store_config.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mount.h>
#include <unistd.h>

enum { ARGUMENTS_MAX = 16 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);
int __wrap_password_read(const char *path, char *ret_password, size_t password_bytes, struct errmsg *errmsg);

int __wrap_password_read(const char *path, char *ret_password, size_t password_bytes, struct errmsg *errmsg)
{
    if (path[0] == '!')
        return errmsg_set(errmsg, -EINVAL, "the password is empty");
    snprintf(ret_password, password_bytes, "secret");
    return 0;
}

/* The last of the options `on` and `off` decides. */
static void check_flag(const struct options *options, unsigned long flag, const char *on, const char *off, bool is_set)
{
    char *list = strndup(options->mount_options.len ? options->mount_options.data : "", options->mount_options.len);
    CHECK(list);
    for (char *rest = list, *option; (option = strsep(&rest, ","));)
        is_set = strcmp(option, on) == 0 || (is_set && strcmp(option, off) != 0);
    CHECK(is_set == ((options->mount_flags & flag) != 0));
    free(list);
}

static void check_options(const struct options *options)
{
    check_flag(options, MS_RDONLY, "ro", "rw", false);
    check_flag(options, MS_NOEXEC, "noexec", "exec", false);
    check_flag(options, MS_NOSUID, "nosuid", "suid", true);
    check_flag(options, MS_NODEV, "nodev", "dev", true);
    CHECK(options->mount_flags & MS_RDONLY || !(options->from_replica || options->at.kind));
    CHECK(options->timeo_ms && (!options->timeout_ms || options->timeout_ms == options->timeo_ms));
    CHECK(options->view.umask <= 0777 && options->view.uid != UINT32_MAX && options->view.gid != UINT32_MAX);
    if (options->help || options->version || options->remount)
        return;
    CHECK(options->mountpoint[0] == '/' || options->passed_fd > STDERR_FILENO);
    if (!options->is_redis && options->store.kind == ADDRESS_DIRECTORY)
        CHECK(options->store.path[0] == '/' && !options->writeback && !options->from_replica);
    else
        CHECK(!options->store_options.len && !options->at.kind);
}

/* Returns the effective options as text, or NULL if the command line is rejected. */
static char *parse(int argc, char **argv, bool is_root)
{
    static char *variables[] = {"HOME=/nonexistent", "TZ=UTC0", NULL};
    char **saved = environ;
    struct options options;
    struct errmsg errmsg = {0};
    environ = variables;
    int rc = options_parse(argc, argv, is_root, &store_config_table, &options, &errmsg);
    environ = saved;
    CHECK(rc == 0 || (rc == -EINVAL && errmsg.text[0] && strcmp(errmsg.text, "out of memory") != 0));
    if (rc < 0)
        return NULL;
    check_options(&options);
    char *text = options_text(&options, NULL);
    CHECK(text);
    options_close(&options);
    return text;
}

/* The first byte selects the program and the user. The rest has one argument in each line. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size == 0)
        return 0;
    char *program = data[0] & 1 ? "mount.kvfs" : "kvfs", *argv[ARGUMENTS_MAX + 1] = {program, program};
    char *lines = strndup((const char *)data + 1, size - 1);
    int argc = 2;
    for (char *rest = lines; rest && argc < ARGUMENTS_MAX; argc++)
        argv[argc] = strdup(strsep(&rest, "\n")); /* a copy, so that the sanitizer detects a read beyond its end */
    char *strict = parse(argc - 1, argv + 1, data[0] & 2);
    argv[1] = "-s";
    char *sloppy = parse(argc, argv, data[0] & 2);
    CHECK(!strict || (sloppy && strcmp(strict, sloppy) == 0));
    while (argc > 2)
        free(argv[--argc]);
    free(sloppy);
    free(strict);
    free(lines);
    return 0;
}
