/* kv setup team: gives a team a directory, a user and a client bundle, NAME.client. That bundle has the only copy of
 * the user's password, so it is written before the user is created.
 *
 * The team mounts the whole store, of which the user sees only the directory. Keys and paths are then the same on all
 * hosts.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/base/limits.h"
#include "kvcore/cli/cmd/commands.h"

#include <dirent.h>
#include <fnmatch.h>

/* Returns the planned file, whose text is NULL if it is missing, or NULL with a message. */
static struct setup_file *plan_bundle(struct setup *setup, const char *name, struct bundle *ret_bundle)
{
    struct setup_file *file = setup_plan(setup, setup_dir_path(setup, name), 0600);
    return file && file->text && setup_decode_bundle(setup, file->path, file->text, ret_bundle) < 0 ? NULL : file;
}

/* Lists the fields that a team may know, so that no main password can reach its file. */
static const char *encode_team(struct setup *setup, const struct bundle *client, const char *user, const char *password)
{
    return setup_encode_bundle(setup, &(struct bundle){.servers = client->servers,
                                                       .cache = client->cache,
                                                       .ca = client->ca,
                                                       .replaces = client->replaces,
                                                       .user = user,
                                                       .password = password});
}

static bool is_team_of(struct setup *setup, const struct bundle *team, const struct bundle *client)
{
    return team->user && team->password && team->ca &&
           (strcmp(team->ca, client->ca) == 0 || setup_may_replace(setup, team->ca));
}

int setup_refresh_teams(struct setup *setup, const struct bundle *client)
{
    DIR *dir = opendir(setup->dir);
    if (!dir)
        return setup_fail_errno(setup, "open", setup->dir);
    int rc = 0;
    setup->team_files = NULL;
    for (const struct dirent *entry; rc == 0 && (entry = readdir(dir));) {
        struct bundle team = {0};
        if (fnmatch("*.client", entry->d_name, 0) != 0)
            continue;
        struct setup_file *file = plan_bundle(setup, entry->d_name, &team);
        if (file && is_team_of(setup, &team, client)) {
            file->text = encode_team(setup, client, team.user, team.password);
            setup->team_files = setup_format(setup, "%s %s", setup->team_files ? setup->team_files : "", file->path);
            rc = setup_commit(setup);
        } else {
            setup->file_count = 0;
            setup_report(setup, "skipped %s, which is not a team's file of this store",
                         setup_dir_path(setup, entry->d_name));
        }
    }
    closedir(dir);
    return rc;
}

/* Every user of a private mount can create a directory or a link with the team's name, and could then replace the
 * team's files. A directory that this command creates belongs to the owner of the root. */
static int check_owner(struct setup *setup, const char *name)
{
    struct kv_attr attrs[2];
    for (int i = 0; i < 2; i++) {
        const struct kv_reply *reply =
            cli_call(setup->cli, &(struct kv_request){.op = KV_OP_STAT, .inode = cli_ref(i ? name : "")});
        if (reply->error)
            return errmsg_set(&setup->errmsg, reply->error, "cannot check the owner of %s in the store: %s", name,
                              reply->text[0] ? reply->text : error_text(reply->error));
        attrs[i] = reply->attr;
    }
    if (!S_ISDIR(attrs[1].mode))
        return errmsg_set(&setup->errmsg, -EEXIST, "%s in the store is not a directory; choose another name", name);
    if (attrs[1].uid && attrs[1].uid != attrs[0].uid)
        return errmsg_set(&setup->errmsg, -EEXIST,
                          "%s in the store belongs to the user ID %u; choose another name, or check its contents and "
                          "change its owner to %u",
                          name, attrs[1].uid, attrs[0].uid);
    return 0;
}

/* With the sticky bit, fs.protected_symlinks and fs.protected_regular forbid an account to follow another account's
 * link, and to open its file with O_CREAT, as flock(1) and >> do (proc_sys_fs(5)). */
enum { TEAM_MODE = 0777, STICKY_TEAM_MODE = 01777 /* of release 0.4.0 */ };

/* Keeps any other mode, which the operator has chosen. Neither request follows a symlink, by which a team could
 * otherwise redirect the change to another directory. Returns the last reply. */
static const struct kv_reply *clear_sticky_bit(struct setup *setup, const char *name)
{
    struct kv_request request = {.op = KV_OP_STAT, .inode = cli_ref(name)};
    const struct kv_reply *reply = cli_call(setup->cli, &request);
    if (reply->error || reply->attr.mode != (S_IFDIR | STICKY_TEAM_MODE))
        return reply;
    request =
        (struct kv_request){.op = KV_OP_SETATTR, .inode = cli_ref(name), .options = KV_OPT_MODE, .mode = TEAM_MODE};
    reply = cli_call(setup->cli, &request);
    if (!reply->error)
        setup_report(setup, "removed the sticky bit of %s, so that the team's accounts can share files there", name);
    return reply;
}

static int create_directory(struct setup *setup, const char *name, bool is_new_team)
{
    struct kv_request request = {
        .op = KV_OP_MKDIR, .inode = cli_ref(name), .options = KV_OPT_PARENTS | KV_OPT_MODE, .mode = TEAM_MODE};
    const struct kv_reply *reply = cli_call(setup->cli, &request);
    int rc = reply->error;
    if (rc == 0 && is_new_team && (rc = check_owner(setup, name)) < 0)
        return rc;
    if (rc == 0) {
        reply = clear_sticky_bit(setup, name);
        rc = reply->error;
    }
    if (rc == 0 && setup->limit) {
        request = (struct kv_request){.op = KV_OP_SETXATTR,
                                      .inode = cli_ref(name),
                                      .name = bytes_of(XATTR_LIMIT),
                                      .value = bytes_of(setup->limit)};
        reply = cli_call(setup->cli, &request);
        rc = reply->error;
    }
    if (rc < 0)
        return errmsg_set(&setup->errmsg, rc, "cannot prepare the directory %s in the store: %s", name,
                          reply->text[0] ? reply->text : error_text(reply->error));
    setup_report(setup, "the store has the directory %s%s%s", name, setup->limit ? ", with a limit of " : "",
                 setup->limit ? setup->limit : "");
    return 0;
}

/* Connects with the main password. Only the clients' bundle has it, together with the servers. */
static int connect_as_admin(struct setup *setup)
{
    const struct kv_reply *reply;
    if (setup->bundle.rotation)
        return errmsg_set(&setup->errmsg, -EBUSY, "a rotation is in progress; first run `kv setup rotate%s --finish`",
                          setup_dir_option(setup));
    const struct setup_file *file = plan_bundle(setup, "client", &setup->bundle);
    setup->file_count = 0;
    if (!file)
        return -EINVAL;
    if (!setup->bundle.password || !setup->bundle.ca)
        return errmsg_set(&setup->errmsg, -ENOENT, "%s is missing or incomplete; restore it from a backup", file->path);
    int rc = setup_call(setup, setup_format(setup, "kvs://%s", setup->bundle.servers),
                        &(struct kv_request){.op = KV_OP_STAT, .inode = cli_ref("")}, false, &reply);
    if (rc == KV_NOAUTH || rc == KV_TLS)
        errmsg_append(&setup->errmsg,
                      "; if %s is older than a rotation, update it with `kv setup init --from SERVER%s`", setup->dir,
                      setup_dir_option(setup));
    return rc;
}

int setup_team(struct setup *setup)
{
    const char *name = setup->operand;
    struct bundle team = {0};
    int rc = setup_open_directory(setup, false);
    if (rc < 0 || (rc = connect_as_admin(setup)) < 0)
        return rc;
    struct setup_file *file = plan_bundle(setup, setup_format(setup, "%s.client", name), &team);
    if (!file)
        return -EINVAL;
    const char *path = file->path;
    if (file->text && (!is_team_of(setup, &team, &setup->bundle) || strcmp(team.user, name) != 0))
        return setup_fail_conflict(setup, path);
    int found = user_find(setup->cli, name);
    if (found != EXIT_OK && found != EXIT_NO)
        return errmsg_set(&setup->errmsg, -EIO, "cannot read the store's users");
    if (found == EXIT_OK && !file->text)
        return errmsg_set(&setup->errmsg, -EEXIST,
                          "the store already has a user %s, but %s is missing; choose another name, or first run `kv "
                          "user remove %s` on a server",
                          name, path, name);
    const char *password = file->text ? team.password : setup_generate_password(setup);
    file->text = encode_team(setup, &setup->bundle, name, password);
    if ((rc = create_directory(setup, name, found == EXIT_NO)) < 0 || (rc = setup_commit(setup)) < 0)
        return rc;
    /* An existing user keeps the permissions that the operator has added. */
    if (found == EXIT_NO && user_save(setup->cli, name, password, setup_format(setup, "write=%s", name)) != EXIT_OK)
        return errmsg_set(&setup->errmsg, -EIO, "cannot add the user %s; repeat the command", name);
    setup_report(setup, "%s the user %s", found == EXIT_OK ? "kept" : "added", name);
    setup_report(setup, "Next, run: ssh root@CLIENT kv setup client --private /mnt/kv < %s", setup_quote(setup, path));
    return 0;
}
