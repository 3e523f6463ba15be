/* User commands: passwd, user, whoami. */
#include "kvcore/auth/password_hash.h"
#include "kvcore/auth/users.h"
#include "kvcore/base/check.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/cmd/commands.h"
#include "kvcore/cli/cmd/config_run.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/mount_path.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/cli/common/suggest.h"
#include "kvcore/text/text.h"
#include "kvcore/topology/password.h"

#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

int run_whoami(struct cli *cli, int argc, char **argv)
{
    struct args args;
    struct rows rows = {0};
    args_parse_operands(&args, cli, argc, argv, 0, 0);
    const struct kv_reply *reply = cli_call(cli, &(struct kv_request){.op = KV_OP_WHOAMI});
    if (reply->error)
        return cli_check(cli, NULL, reply);
    if (!cli->json && reply->count && !reply->fields[0].text.len) {
        puts("no user: this connection has full access");
        return EXIT_OK;
    }
    rows_add(&rows, cli, reply);
    rows_print(&rows);
    rows_close(&rows);
    return EXIT_OK;
}

/* --- the password --- */

static bool prompt_password(const struct cli *cli, const char *prompt, char ret_password[PASSWORD_BYTES])
{
    const char *typed = getpass(prompt);
    if (typed && typed[0] && strlen(typed) < PASSWORD_BYTES)
        return strcpy(ret_password, typed);
    cli_error(cli, "a password must have 1 to %d bytes", PASSWORD_BYTES - 1);
    return false;
}

/* Reads the password from the terminal, twice, or from standard input. Returns false after printing a message. */
static bool read_password(const struct cli *cli, char ret_password[PASSWORD_BYTES])
{
    char again[PASSWORD_BYTES];
    struct errmsg errmsg;
    if (!isatty(STDIN_FILENO)) {
        if (password_read_stream(stdin, "standard input", ret_password, PASSWORD_BYTES, &errmsg) == 0)
            return true;
        cli_error(cli, "%s", errmsg.text);
        return false;
    }
    if (!prompt_password(cli, "Password: ", ret_password) || !prompt_password(cli, "Retype password: ", again))
        return false;
    if (strcmp(ret_password, again) != 0)
        cli_error(cli, "the passwords do not match; nothing was changed");
    return strcmp(ret_password, again) == 0;
}

/* --- the users file --- */

static void append_permissions(struct buf *text, const struct args *args)
{
    for (int i = 1; i < args->count; i++)
        CHECK(buf_printf(text, " %s", args->operands[i]) == 0);
}

/* Other commands take an operand with a leading slash as a path inside a mount, but a prefix ignores that slash. Exits
 * if the two meanings differ. The path is not resolved, because a permission applies to a key's text, and would not
 * follow the path's symbolic links. */
static void reject_mount_path(const struct args *args, const struct grant *grant)
{
    char path[PATH_MAX];
    struct mount_path mount;
    struct errmsg errmsg;
    if (!grant->prefix.len)
        return;
    snprintf(path, sizeof path, "/%.*s%s", (int)grant->prefix.len, grant->prefix.data, grant->is_wildcard ? "*" : "");
    if (mount_path_find(path, &mount, &errmsg) < 0)
        cli_error(args->cli, "warning: '%s' is not a path inside a mount, so the permission applies to the key '%s'",
                  path, path + 1);
    else if (strcmp(mount.key, path + 1) != 0)
        args_fail(args, "'%s' is a path inside the mount %s, but a permission takes a key; write %s=%s", path,
                  mount.mountpoint, permission_name(grant->permission), mount.key[0] ? mount.key : "/");
}

/* A prefix without a leading slash is always a key. The user may have meant a path, if it begins outside a mount and
 * leads into it. The path is then longer than its key. */
static void warn_of_relative_path(const struct args *args, const struct grant *grant)
{
    struct mount_path mount;
    if (mount_path_probe(grant->text, &mount) && strlen(mount.key) < grant->prefix.len)
        cli_error(args->cli, "warning: '%s' is a key in the store's root; for the path inside %s, write %s=%s",
                  grant->text, mount.mountpoint, permission_name(grant->permission), mount.key[0] ? mount.key : "/");
}

/* Exits unless the operands form a valid line of the users file. */
static void validate_operands(const struct args *args)
{
    static const char some_hash[] = "$y$j9T$0123456789012345678901$0123456789012345678901234567890123456789012";
    struct buf line = {0};
    struct users *users;
    struct errmsg errmsg;
    if (!user_name_is_valid(bytes_of(args->operands[0])))
        args_fail(args, "'%s' is not a valid user name: use 1 to %d letters, digits, '.', '_', '-' and '@'",
                  args->operands[0], USER_NAME_BYTES - 1);
    for (int i = 1; i < args->count; i++)
        if (strpbrk(args->operands[i], " \t\r\n"))
            args_fail(args, "'%s': a permission cannot contain white space; write a space in a prefix as %%20",
                      args->operands[i]);
    CHECK(buf_printf(&line, "%s %s", args->operands[0], some_hash) == 0);
    append_permissions(&line, args);
    if (users_parse(buf_bytes(&line), &users, &errmsg) < 0)
        args_fail(args, "%s", errmsg.text + (strncmp(errmsg.text, "line 1: ", 8) == 0 ? 8 : 0));
    const struct permissions *permissions = &users_at(users, 0)->permissions;
    for (size_t i = 0; i < permissions->count; i++) {
        const struct grant *grant = &permissions->grants[i];
        if (grant->text[0] == '/')
            reject_mount_path(args, grant);
        else
            warn_of_relative_path(args, grant);
    }
    users_free(users);
    buf_close(&line);
}

static const char *skip(const char *at, const char *end, const char *set, bool within)
{
    while (at < end && (*at && strchr(set, *at)) == within)
        at++;
    return at;
}

/* A change to one user's line. */
struct user_edit {
    const struct args *args; /* the user name and the new permissions; if none are given, the old ones stay */
    const char *hash;        /* the new password hash; NULL keeps the old one */
    bool deletes;
};

/* Returns the start of the user's line, or the end of the text if the user has none. */
static const char *find_line(struct bytes text, const char *name)
{
    const char *end = text.data + text.len, *line = text.data + text_bom_len(text);
    while (line < end) {
        const char *word = skip(line, end, " \t", true), *rest = skip(word, end, " \t\r\n", false);
        if (bytes_equal(bytes_make(word, (size_t)(rest - word)), bytes_of(name)))
            break;
        rest = skip(rest, end, "\n", false);
        line = rest + (rest < end);
    }
    return line;
}

/* Builds the new file contents in `text`, and returns "added", "changed" or "removed". Returns NULL if the edit
 * requires a user that does not exist. */
static const char *rewrite(struct bytes old, const struct user_edit *edit, struct buf *text)
{
    const char *name = edit->args->operands[0], *end = old.data + old.len, *line = find_line(old, name);
    const char *hash = skip(skip(skip(line, end, " \t", true), end, " \t\r\n", false), end, " \t", true);
    const char *rest = skip(hash, end, " \t\r\n", false);
    struct bytes new_hash = edit->hash ? bytes_of(edit->hash) : bytes_make(hash, (size_t)(rest - hash));
    if (line == end && !edit->hash)
        return NULL;
    CHECK(buf_append(text, old.data, (size_t)(line - old.data)) == 0);
    if (edit->deletes) {
        rest = skip(rest, end, "\n", false);
        rest += rest < end;
    } else {
        CHECK(buf_printf(text, "%s%s %.*s", line == end && old.len && end[-1] != '\n' ? "\n" : "", name,
                         (int)new_hash.len, new_hash.data) == 0);
        append_permissions(text, edit->args);
        rest = edit->args->count > 1 ? skip(rest, end, "\r\n", false) : rest;
    }
    CHECK(buf_append(text, rest, (size_t)(end - rest)) == 0);
    if (!text->len || text->data[text->len - 1] != '\n')
        CHECK(buf_append(text, "\n", 1) == 0);
    return edit->deletes ? "removed" : line == end ? "added" : "changed";
}

/* Replaces the file by a rename, so that a node never reads a partial file. The new file gets the owner and mode in
 * `old`. */
static int replace_file(const char *path, const struct stat *old, struct bytes text)
{
    char temp_path[PATH_MAX + 16];
    snprintf(temp_path, sizeof temp_path, "%s.XXXXXX", path);
    int fd = mkostemp(temp_path, O_CLOEXEC);
    if (fd < 0)
        return -errno;
    errno = ENOSPC; /* reported if the write is short */
    bool is_done = write(fd, text.data, text.len) == (ssize_t)text.len && fchown(fd, old->st_uid, old->st_gid) == 0 &&
                   fchmod(fd, old->st_mode & 07777) == 0 && fsync(fd) == 0 && rename(temp_path, path) == 0;
    int rc = is_done ? 0 : -errno;
    close(fd);
    if (rc < 0)
        unlink(temp_path);
    return rc;
}

/* Opens the file and locks it against another `kv passwd`. Retries if the file was replaced while waiting for the
 * lock. */
static int open_locked(const char *path, int flags, char ret_path[PATH_MAX], struct stat *ret_stat)
{
    for (;;) {
        struct stat named;
        int fd = open(path, O_RDWR | O_CLOEXEC | flags, 0600);
        if (fd < 0)
            return -errno;
        int rc = lockf(fd, F_LOCK, 0) < 0 || fstat(fd, ret_stat) < 0 || !realpath(path, ret_path) ? -errno : 0;
        if (rc == 0 && !S_ISREG(ret_stat->st_mode))
            rc = -EINVAL;
        if (rc == 0 && stat(ret_path, &named) == 0 && named.st_ino == ret_stat->st_ino)
            return fd;
        close(fd);
        if (rc < 0)
            return rc;
    }
}

static int edit_file(const struct cli *cli, const char *file, const struct user_edit *edit)
{
    char path[PATH_MAX];
    struct errmsg errmsg = {0};
    const char *name = edit->args->operands[0], *done = NULL;
    struct buf old = {0}, text = {0};
    struct users *users = NULL;
    struct stat found;
    int fd = open_locked(file, edit->hash ? O_CREAT : 0, path, &found);
    int rc = fd < 0 ? fd : buf_read_all(&old, fd, USERS_FILE_BYTES_MAX);
    if (rc == 0 && !(done = rewrite(old.len ? buf_bytes(&old) : bytes_of(""), edit, &text)))
        errmsg_set(&errmsg, rc, "no such user: %s", name);
    if (rc == 0)
        rc = done ? users_parse(buf_bytes(&text), &users, &errmsg) : -ENOENT;
    if (rc == 0)
        rc = replace_file(path, &found, buf_bytes(&text));
    if (rc < 0)
        cli_error(cli, "%s was not changed: %s", file, errmsg.text[0] ? errmsg.text : error_text(rc));
    else if (cli->json)
        output_json(json_string(done));
    else
        printf("%s %s\n", done, name);
    if (rc == 0 && strncmp(path, "/etc/kvfs/", strlen("/etc/kvfs/")) == 0 && !(found.st_mode & S_IROTH))
        cli_error(cli, "the services read a copy of this file: run `systemctl reload` on each one that uses it");
    if (fd >= 0)
        close(fd);
    users_free(users);
    buf_close(&old);
    buf_close(&text);
    return rc < 0 ? EXIT_FAILED : EXIT_OK;
}

static int print_line(const struct cli *cli, const struct args *args, const char *hash)
{
    struct buf line = {0};
    CHECK(buf_printf(&line, "%s%s%s", args->count ? args->operands[0] : "", args->count ? " " : "", hash) == 0);
    append_permissions(&line, args);
    if (cli->json)
        output_json(json_stringn(line.data, line.len));
    else
        printf("%.*s\n", (int)line.len, line.data);
    buf_close(&line);
    return EXIT_OK;
}

int run_passwd(struct cli *cli, int argc, char **argv)
{
    static const struct option longs[] = {{"file", required_argument, NULL, 'f'},
                                          {"keep-password", no_argument, NULL, 'k'},
                                          {"delete", no_argument, NULL, 'D'},
                                          ARGS_COMMON};
    char password[PASSWORD_BYTES], hash[USER_HASH_BYTES];
    const char *file = NULL;
    bool keeps_password = false;
    struct args args;
    struct user_edit edit = {.args = &args};
    args_begin(&args, cli, argc, argv, "f:kD", longs);
    for (int option; (option = args_next(&args)) != ARGS_END;) {
        file = option == 'f' ? optarg : file;
        keeps_password |= option == 'k';
        edit.deletes |= option == 'D';
    }
    if ((keeps_password || edit.deletes) && !file)
        args_fail(&args, "-k and -D modify a users file: name it with -f");
    args_expect(&args, keeps_password ? 2 : file ? 1 : 0, edit.deletes ? 1 : -1);
    if (args.count)
        validate_operands(&args);
    if (keeps_password || edit.deletes)
        return edit_file(cli, file, &edit);
    if (!read_password(cli, password))
        return EXIT_FAILED;
    int rc = password_hash_make(password, hash);
    edit.hash = hash;
    if (rc == 0)
        return file ? edit_file(cli, file, &edit) : print_line(cli, &args, hash);
    cli_error(cli, "cannot hash the password with crypt(3): %s", error_text(rc));
    return EXIT_FAILED;
}

/* --- kv user --- */

/* A change to a saved user. What is NULL stays as it is; if both are NULL, the user is removed. */
struct user_change {
    struct saved_change change; /* must be first */
    const char *name, *password, *permissions;
    bool has_existed;
};

static int prepare_user(struct saved_change *change, struct cli *cli, struct bytes text)
{
    struct user_change *user = (struct user_change *)change;
    struct saved_entry entry = {.value = bytes_of("")};
    char hash[USER_HASH_BYTES];
    bool exists = saved_state_find(text, "user", bytes_of(user->name), &entry);
    bool removes = !user->password && !user->permissions;
    user->has_existed |= exists;
    if (!(removes ? user->has_existed : exists || (user->password && user->permissions))) {
        cli_error(cli, "no such user: %s; see `kv user list`", user->name);
        return EXIT_NO;
    }
    const char *end = entry.value.data + entry.value.len, *rest = skip(entry.value.data, end, " \t", false);
    snprintf(hash, sizeof hash, "%.*s", (int)(rest - entry.value.data), entry.value.data);
    /* A new hash of the same password would close the user's connections. */
    bool needs_hash = user->password && (!exists || password_hash_check(user->password, hash) != 1);
    int rc = needs_hash ? password_hash_make(user->password, hash) : 0;
    if (rc < 0) {
        cli_error(cli, "cannot hash the password with crypt(3): %s", error_text(rc));
        return EXIT_FAILED;
    }
    rest = skip(rest, end, " \t", true);
    struct bytes permissions = user->permissions ? bytes_of(user->permissions) : bytes_make(rest, (size_t)(end - rest));
    change->lines.len = 0;
    CHECK((removes ? buf_printf(&change->lines, "-user %s\n", user->name)
                   : buf_printf(&change->lines, "user %s %s %.*s\n", user->name, hash, (int)permissions.len,
                                permissions.data)) == 0);
    return EXIT_OK;
}

int user_save(struct cli *cli, const char *name, const char *password, const char *permissions)
{
    struct user_change user = {{.prepare = prepare_user, .needs_users = true}, name, password, permissions, false};
    return saved_write(cli, &user.change);
}

int user_find(struct cli *cli, const char *name)
{
    struct buf text = {0};
    int exit_code = saved_read(cli, &text);
    if (exit_code == EXIT_OK && !saved_state_find(buf_bytes(&text), "user", bytes_of(name), NULL))
        exit_code = EXIT_NO;
    buf_close(&text);
    return exit_code;
}

static int list_users(struct cli *cli)
{
    static const struct column columns[] = {{"user", "user", NULL}, {"permissions", "permissions", NULL}, {0}};
    struct buf text = {0};
    struct saved_entry entry;
    json_t *rows = json_array();
    int exit_code = saved_read(cli, &text);
    for (struct bytes rest = buf_bytes(&text); saved_state_next(&rest, &entry);) {
        const char *end = entry.value.data + entry.value.len;
        const char *permissions = skip(skip(entry.value.data, end, " \t", false), end, " \t", true);
        if (saved_entry_is(&entry, "user"))
            json_array_append_new(rows,
                                  json_pack("{s:o,s:o}", "user", output_json_bytes(entry.name), "permissions",
                                            output_json_bytes(bytes_make(permissions, (size_t)(end - permissions)))));
    }
    if (exit_code == EXIT_OK && cli->json)
        output_json(json_incref(rows));
    else if (exit_code == EXIT_OK)
        rows_print_columns(rows, columns);
    json_decref(rows);
    buf_close(&text);
    return exit_code;
}

int run_user(struct cli *cli, int argc, char **argv)
{
    char password[PASSWORD_BYTES];
    struct buf permissions = {0};
    struct args args;
    args_parse_operands(&args, cli, argc, argv, 1, -1);
    const char *action = args.operands[0];
    bool is_add = strcmp(action, "add") == 0, is_remove = strcmp(action, "remove") == 0;
    bool has_password = is_add || strcmp(action, "passwd") == 0;
    bool has_permissions = is_add || strcmp(action, "permit") == 0;
    if (strcmp(action, "list") == 0) {
        args_expect(&args, 1, 1);
        return list_users(cli);
    }
    if (!has_password && !has_permissions && !is_remove)
        args_fail(&args, "unknown action '%s': use add, passwd, permit, remove or list%s", action,
                  suggest_name(action, (const char *[]){"add", "passwd", "permit", "remove", "list", NULL}).text);
    args_expect(&args, has_permissions ? 3 : 2, has_permissions ? -1 : 2);
    args.operands++;
    args.count--;
    validate_operands(&args);
    if (has_password && !read_password(cli, password))
        return EXIT_FAILED;
    append_permissions(&permissions, &args);
    CHECK(buf_append(&permissions, "", 1) == 0);
    struct user_change user = {.change = {.prepare = prepare_user, .needs_users = true},
                               .name = args.operands[0],
                               .password = has_password ? password : NULL,
                               .permissions = has_permissions ? permissions.data + 1 : NULL};
    user.change.removed_user = is_remove ? user.name : NULL;
    int exit_code = saved_write(cli, &user.change);
    if (exit_code == EXIT_OK && !cli->json)
        printf("%s %s\n",
               is_remove                    ? "removed"
               : is_add && user.has_existed ? "replaced the existing user"
                                            : "saved",
               user.name);
    buf_close(&permissions);
    return exit_code;
}
