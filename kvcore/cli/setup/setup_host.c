/* The steps that kv setup server and kv setup client share. */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/base/check.h"
#include "kvcore/config/config_text.h"
#include "kvcore/os/clock.h"
#include "kvcore/tls/authority.h"
#include "kvcore/tls/tls.h"

#include <fcntl.h>
#include <spawn.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

enum { WAIT_MS_DEFAULT = 60000, POLL_MS = 200 };

const char *setup_config_path(struct setup *setup, const char *name)
{
    return setup_format(setup, "%s/%s", setup->config_dir, name);
}

int setup_check_root(struct setup *setup)
{
    if (geteuid() != 0)
        return errmsg_set(&setup->errmsg, -EPERM, "this command writes to /etc; run it as root or with sudo");
    return 0;
}

int setup_receive_bundle(struct setup *setup, bool is_server)
{
    struct bundle *bundle = &setup->bundle;
    const char *text = "", *expected = is_server ? "kvfs-setup/HOST.server" : "kvfs-setup/client";
    if (!isatty(STDIN_FILENO) && setup_read(setup, STDIN_FILENO, "standard input", &text) < 0)
        return -EINVAL;
    if (*text && setup_decode_bundle(setup, "standard input", text, bundle) < 0)
        return -EINVAL;
    if (!bundle->password || !*bundle->password || !bundle->ca || !bundle->server == is_server ||
        !bundle->identity == is_server)
        return errmsg_set(&setup->errmsg, -EINVAL, "standard input must be the file %s from `kv setup init`", expected);
    if (!authority_has_signed(bundle->ca, bundle->ca))
        return errmsg_set(&setup->errmsg, -EINVAL, "standard input: the CA's certificate is corrupt");
    if (is_server && authority_check(bundle->ca, bundle->identity, &setup->errmsg) < 0)
        return errmsg_set(&setup->errmsg, -EINVAL, "standard input: %s; `kv setup renew` creates a new one",
                          setup->errmsg.text);
    return setup_check_root(setup);
}

/* The credentials are planned first. If they all exist, they match the bundle, so the host belongs to its store. */
static bool is_installed(const struct setup *setup)
{
    for (int i = 0; i < setup->file_count; i++)
        if (!setup->files[i].old_text)
            return false;
    return true;
}

const char *setup_find_setting(struct setup *setup, const char *text, const char *name)
{
    const char *value = setup_take(setup, config_text_get(text, name));
    return strcmp(name, "members") == 0 && strcmp(value, "none") == 0 ? "" : value;
}

bool setup_uses_second_password(struct setup *setup, const char *text)
{
    return strcmp(setup_find_setting(setup, text, "second-password-file"), SETUP_SECOND_FILE) == 0;
}

int setup_plan_config(struct setup *setup, struct setup_file *file, const char *settings, const char *name,
                      const char *list)
{
    if (!file->text)
        file->text = setup_format(setup, SETUP_CONFIG_HEADER "\n%s", settings);
    if (!strstr(file->text, SETUP_CONFIG_HEADER))
        return setup_fail_conflict(setup, file->path);

    const char *old_list = setup_find_setting(setup, file->text, name);
    const char *scheme_end = strstr(old_list, "://");
    bool is_outdated = *list && setup_may_replace(setup, scheme_end ? scheme_end + strlen("://") : old_list);
    if (!is_outdated && setup_list_extends(old_list, list))
        return 0;

    if (*old_list && (is_outdated || setup_list_extends(list, old_list)))
        file->text = setup_take(setup, config_text_set(file->text, name, list));
    else if (is_installed(setup)) /* the removal of a member must not prevent a renewal */
        setup_report(setup, "%s keeps your setting instead of %s = \"%s\".", file->path, name, list);
    else
        return errmsg_set(&setup->errmsg, -EEXIST,
                          "%s names other servers, so no file was changed; expected %s = \"%s\"", file->path, name,
                          list);
    return 0;
}

/* A client keeps the old and the new CA after a rotation, and a directory from `init --from` knows only the new one. */
static bool ends_with_known_ca(struct setup *setup, const char *text)
{
    const char *last = NULL;
    for (const char *at = text; *at && (at = strstr(at + 1, "-----BEGIN CERTIFICATE"));)
        last = at;
    return last && (strstr(setup->bundle.ca, last) || setup_may_replace(setup, last));
}

struct setup_file *setup_plan_credential(struct setup *setup, const char *path, mode_t mode, const char *text)
{
    struct setup_file *file = setup_plan(setup, path, mode);
    if (file && file->text && (setup_may_replace(setup, file->text) || ends_with_known_ca(setup, file->text))) {
        file->text = text;
        return file;
    }
    setup->file_count--;
    return setup_plan_exact(setup, path, mode, text);
}

/* A team's password and the main password must not replace each other, although they are for the same store. */
static int check_user(struct setup *setup, const char *password_path)
{
    const char *path = setup_config_path(setup, "client.conf"), *config = setup_read_text(setup, path);
    if (!config || !*config)
        return config ? 0 : -EINVAL;

    const char *user = setup->bundle.user ? setup->bundle.user : "";
    const char *installed = setup_find_setting(setup, config, "user");
    if (strcmp(installed, user) == 0 ||
        (!*user && strcmp(setup_find_setting(setup, config, "password-file"), password_path) != 0))
        return 0;

    if (!*user)
        return errmsg_set(&setup->errmsg, -EEXIST,
                          "%s is for a team, but the input has the main password, so no file was changed. Install "
                          "%s.client instead if the host stays with the team. To make it a server, or a client of the "
                          "whole store, first run `kv setup reset` there",
                          path, installed);
    return errmsg_set(
        &setup->errmsg, -EEXIST,
        "%s is for another user, so no file was changed. To mount the store as both, use `kv setup client --as NAME`",
        path);
}

/* Rejects the bundle of a rotation that this host has finished, or that competes with another. Only --finish leaves a
 * server with the new password and without password.second. On a mere client, that file may be from any earlier
 * rotation. */
static int check_rotation(struct setup *setup, const char *installed)
{
    struct bundle *bundle = &setup->bundle;
    if (!bundle->second_password || !installed || setup->name)
        return 0;
    const struct setup_file *second = setup_plan(setup, setup_config_path(setup, "password.second"), 0600);
    setup->file_count--;
    if (!second)
        return -EINVAL;
    bool is_server = access(SETUP_IDENTITY_FILE, F_OK) == 0 || bundle->server;
    /* `init --from` cannot tell which password is newer, so its rotation may return to the one that a client still has.
     * That client needs no second password, and must not get a withdrawn one from an outdated bundle. */
    if (!second->text && !is_server && setup_is_newer(setup, installed, bundle->second_password) &&
        !setup_is_newer(setup, installed, bundle->password))
        bundle->second_password = NULL;
    else if (!second->text && (setup_is_newer(setup, installed, bundle->password) ||
                               setup_is_newer(setup, installed, bundle->second_password)))
        return errmsg_set(&setup->errmsg, -ESTALE,
                          "the input has a password that this host has withdrawn, so no file was changed; use the "
                          "current file from the setup directory");
    if (second->text && access(SETUP_IDENTITY_FILE, F_OK) == 0 && !setup_may_replace(setup, second->text) &&
        strcmp(second->text, setup_format(setup, "%s\n", bundle->second_password)) != 0)
        return errmsg_set(&setup->errmsg, -EEXIST,
                          "%s is from another rotation, so no file was changed. Use the setup directory that started "
                          "it, or create one with `kv setup init --from` and this host",
                          second->path);
    return 0;
}

/* A team gets a new password with a new bundle, which does not know the earlier one. Only the store can tell which of
 * the two is current. */
static int allow_new_team_password(struct setup *setup, const char *password_path)
{
    const struct kv_reply *reply;
    const char *user = setup->bundle.user, *config = setup_read_text(setup, setup_config_path(setup, "client.conf"));
    const char *installed = setup_read_text(setup, password_path);
    if (!config || !installed)
        return -EINVAL;
    if (!*installed || !strstr(config, SETUP_CONFIG_HEADER) || strstr(installed, setup->bundle.password))
        return 0;
    int rc = setup_call(setup, setup_format(setup, "kvs://%s@%s", user, setup->bundle.servers),
                        &(struct kv_request){.op = KV_OP_STAT, .inode = cli_ref("")}, false, &reply);
    if (rc == KV_NOAUTH)
        return errmsg_set(&setup->errmsg, -ESTALE,
                          "the store rejects the password in the input, so no file was changed; use the current "
                          "%s.client from the setup directory",
                          user);
    if (rc < 0)
        return errmsg_set(&setup->errmsg, rc,
                          "the input has another password, and the store has not confirmed it, so no file was changed. "
                          "Use the current %s.client while the store is running; %s",
                          user, setup->errmsg.text);
    setup_allow_replacing(setup, installed);
    return 0;
}

struct setup_file *setup_plan_credentials(struct setup *setup)
{
    const char *store = setup_format(setup, "kvs://%s", setup->bundle.servers);
    const char *password_path = setup_config_path(setup, "password"), *ca_path = setup_config_path(setup, "ca.pem");
    const char *settings = setup_format(setup, "store = \"%s\"\npassword-file = \"%s\"\ntls-ca-cert-file = \"%s\"\n",
                                        store, password_path, ca_path);
    if (setup->bundle.user)
        settings = setup_format(setup, "%suser = \"%s\"\n", settings, setup->bundle.user);
    if (setup_mkdir(setup, setup->config_dir, 0755) < 0 || setup_lock(setup, setup->config_dir) < 0 ||
        !setup_plan_credential(setup, ca_path, 0644, setup->bundle.ca) || check_user(setup, password_path) < 0 ||
        (setup->bundle.user && allow_new_team_password(setup, password_path) < 0))
        return NULL;
    struct setup_file *password =
        setup_plan_credential(setup, password_path, 0600, setup_format(setup, "%s\n", setup->bundle.password));
    if (!password || check_rotation(setup, password->old_text) < 0)
        return NULL;
    struct setup_file *config = setup_plan(setup, setup_config_path(setup, "client.conf"), 0644);
    return config && setup_plan_config(setup, config, settings, "store", store) == 0 ? password : NULL;
}

const char *setup_append_line(struct setup *setup, const char *text, const char *line)
{
    return setup_format(setup, "%s%s%s", text, *text && text[strlen(text) - 1] != '\n' ? "\n" : "", line);
}

static int plan_second_setting(struct setup *setup, const char *name)
{
    struct setup_file *file = setup_plan(setup, setup_config_path(setup, name), 0644);
    if (!file)
        return -EINVAL;

    /* A new line overrides the operator's own setting, which applies again after the rotation. */
    bool is_ours = file->text && strstr(file->text, SETUP_CONFIG_HEADER);
    if (is_ours && !setup->bundle.second_password)
        file->text = setup_take(setup, config_text_remove(file->text, "second-password-file", SETUP_SECOND_FILE));
    else if (is_ours && !setup_uses_second_password(setup, file->text))
        file->text = setup_append_line(setup, file->text, "second-password-file = \"" SETUP_SECOND_FILE "\"\n");

    if (!is_ours || strcmp(file->text, file->old_text) == 0)
        setup->file_count--;
    return 0;
}

/* password.second is created first and removed last. A daemon does not start if its setting names a missing file, and
 * check_rotation takes the new password without that file for a finished rotation. An existing file is replaced after
 * the password, because it may have the host's only copy of the new one. */
int setup_commit_credentials(struct setup *setup)
{
    const char *path = setup_config_path(setup, "password.second"), *password = setup->bundle.second_password;
    if (setup->name) /* a further store has no daemons on this host */
        return setup_commit(setup);
    struct setup_file *file = setup_plan(setup, path, 0600);
    if (!file)
        return -EINVAL;
    bool withdraws = !password && file->text && setup_may_replace(setup, file->text);
    if (password)
        file->text = setup_format(setup, "%s\n", password);
    else
        setup->file_count--;
    if ((password && !file->old_text && setup_commit_last(setup) < 0) || setup_commit(setup) < 0)
        return -EINVAL;
    if ((password || withdraws) && (plan_second_setting(setup, "kvcored.conf") < 0 ||
                                    plan_second_setting(setup, "kvproxy.conf") < 0 || setup_commit(setup) < 0))
        return -EINVAL;
    if (!withdraws)
        return 0;
    if (unlink(path) < 0)
        return setup_fail_errno(setup, "remove", path);
    setup_report(setup, "removed %s", path);
    return 0;
}

/* The test of sd_booted(3). */
bool setup_has_systemd(void) { return access("/run/systemd/system", F_OK) == 0; }

int setup_spawn(struct setup *setup, const char *const *argv, int input, int output)
{
    posix_spawn_file_actions_t actions;
    pid_t pid;
    int status;
    CHECK(posix_spawn_file_actions_init(&actions) == 0);
    if (input != STDIN_FILENO)
        CHECK(posix_spawn_file_actions_adddup2(&actions, input, STDIN_FILENO) == 0);
    if (output < 0)
        CHECK(posix_spawn_file_actions_addopen(&actions, STDOUT_FILENO, "/dev/null", O_WRONLY, 0) == 0);
    else
        CHECK(posix_spawn_file_actions_adddup2(&actions, output, STDOUT_FILENO) == 0);

    int error = posix_spawnp(&pid, argv[0], &actions, NULL, (char *const *)argv, environ);
    posix_spawn_file_actions_destroy(&actions);
    if (error)
        return errmsg_set(&setup->errmsg, -error, "cannot run %s: %s", argv[0], strerror(error));

    if (TEMP_FAILURE_RETRY(waitpid(pid, &status, 0)) < 0)
        return setup_fail_errno(setup, "wait for", argv[0]);
    return WIFEXITED(status) ? WEXITSTATUS(status) : errmsg_set(&setup->errmsg, -EINTR, "%s was killed", argv[0]);
}

int setup_run(struct setup *setup, const char *const *argv)
{
    int status = setup_spawn(setup, argv, STDIN_FILENO, -1);
    if (status <= 0)
        return status;

    const char *command = *argv;
    while (*++argv)
        command = setup_format(setup, "%s %s", command, *argv);
    return errmsg_set(&setup->errmsg, -EIO, "`%s` failed", command);
}

/* The installed CA may be older than the bundle's. */
static int open_bundle_ca(struct setup *setup)
{
    if (setup->ca_path)
        return 0;
    int fd = memfd_create("ca.pem", MFD_CLOEXEC); /* stays open until the process exits */
    if (fd < 0 || dprintf(fd, "%s", setup->bundle.ca) < 0)
        return setup_fail_errno(setup, "copy", "the CA's certificate");
    setup->ca_path = setup_format(setup, "/proc/self/fd/%d", fd);
    return 0;
}

static int set_address(struct setup *setup, const char *store)
{
    struct address *address = &setup->cli->address;
    cli_disconnect(setup->cli);
    tls_free(address->login.tls);
    address->login.tls = NULL;
    int rc = address_parse(store, address, &setup->errmsg);
    if (rc < 0 || !address->is_secure)
        return rc;
    if (address_set_password(address, setup->bundle.password) < 0)
        return errmsg_set(&setup->errmsg, -EINVAL, "the password is too long");
    if (open_bundle_ca(setup) < 0)
        return -EIO;
    struct tls_settings tls = {0};
    snprintf(tls.ca, sizeof tls.ca, "%s", setup->ca_path);
    return tls_new(&tls, TLS_CLIENT, &address->login.tls, &setup->errmsg);
}

int setup_call(struct setup *setup, const char *store, const struct kv_request *request, bool waits,
               const struct kv_reply **ret_reply)
{
    struct cli *cli = setup->cli;
    int64_t deadline_ms =
        cli->timeout_ms ? clock_now_ms() + (cli->has_timeout ? cli->timeout_ms : WAIT_MS_DEFAULT) : INT64_MAX;
    int rc = set_address(setup, store);
    if (rc < 0)
        return rc;
    for (;;) {
        uv_update_time(cli->loop);
        const struct kv_reply *reply = cli_call(cli, request);
        if (!reply->error) {
            *ret_reply = reply;
            return 0;
        }
        if (!waits || reply->error == KV_NOAUTH || clock_now_ms() >= deadline_ms)
            return errmsg_set(&setup->errmsg, reply->error, "cannot use the store: %s",
                              reply->text[0] ? reply->text : error_text(reply->error));
        cli_disconnect(cli);
        uv_sleep(POLL_MS);
    }
}
