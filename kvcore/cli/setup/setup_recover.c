/* kv setup init --from: recreates the setup directory from the running servers, or updates an outdated one. No server
 * has the CA's key or a team's password, so only an existing directory keeps those.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include <unistd.h>

struct recovery {
    struct bundle common;
    const char *password;         /* during a rotation, the old one */
    const char *further_password; /* one that only other servers than the named one accept, or NULL */
    bool replaces_files;
    const char *unreachable; /* a server that has got no bundle, or NULL */
};

/* Sets the CA of `server`, and the password that it sends. */
static int fetch_credentials(struct setup *setup, const char *entry, struct bundle *server)
{
    const char *password;
    if (setup_fetch(setup, entry, "password", &password) != 0 || setup_fetch(setup, entry, "ca.pem", &server->ca) != 0)
        return -EIO;
    server->password = setup_next_line(setup, &password);
    return 0;
}

/* Settings that `init` would reject stay only in the server's file, as while its bucket is being emptied. */
static int adopt_bucket(struct setup *setup, const char *config)
{
    struct bundle store = setup->bundle;
    for (int i = 0; i < BUCKET_OPTIONS; i++) {
        const struct bucket_option *option = &setup_bucket_options[i];
        const char *value = setup_find_setting(setup, config, option->name);
        if (!*value || (option->file && strcmp(value, option->file) != 0))
            continue;

        if (option->file && setup_fetch(setup, setup->from, strrchr(option->file, '/') + 1, &value) != 0)
            return -EIO;
        if (json_array_append_new(setup->strings, json_string(value)) == 0) /* a bundle needs UTF-8 */
            store.bucket.of[i] = value;
    }

    if (setup_check_bucket(setup, &store) == 0)
        setup->bundle = store;
    return 0;
}

/* Assumes that a second password is the new one; see correct_rotation_stage. */
static int fetch_store(struct setup *setup, struct bundle *common)
{
    struct bundle *store = &setup->bundle;
    const char *config, *client, *second = NULL;
    if (setup_fetch(setup, setup->from, "kvcored.conf", &config) != 0)
        return -EIO;
    if (setup_fetch(setup, setup->from, "client.conf", &client) != 0)
        return -EIO;
    if (fetch_credentials(setup, setup->from, common) < 0)
        return -EIO;

    if (setup_uses_second_password(setup, config) && setup_fetch(setup, setup->from, "password.second", &second) != 0)
        return -EIO;
    if (second) { /* clients may send it already, so the rotation continues */
        store->second_password = common->second_password = setup_next_line(setup, &second);
        store->rotation = ROTATION_ACCEPT;
    }

    const char *size = setup_find_setting(setup, config, "maxmemory");
    if (*size && strcmp(setup_find_setting(setup, config, "maxmemory-policy"), "allkeys-lru") == 0)
        store->cache = common->cache = size;
    const char *address = setup_find_setting(setup, client, "store"), *scheme_end = strstr(address, "://");
    store->servers = scheme_end ? scheme_end + strlen("://") : address;
    if (adopt_bucket(setup, config) < 0)
        return -EIO;
    return *setup_find_setting(setup, config, "members") ? setup_fetch_shards(setup, setup->from, store) : 0;
}

/* Loads an existing store.json into *ret_old. Returns whether the servers' state may replace the directory's files. */
static bool load_outdated(struct setup *setup, const char *store_ca, struct bundle *ret_old)
{
    const char *path = setup_dir_path(setup, "store.json"), *text = setup_read_text(setup, path);
    const char *ca = setup_read_text(setup, setup_dir_path(setup, "ca.pem"));
    if (!text || setup_decode_bundle(setup, path, text, ret_old) < 0)
        return false;
    return ca && strcmp(ca, store_ca) == 0; /* otherwise the directory may have the key of another store's CA */
}

/* The servers lack the key of a rotation's new CA, so a current directory keeps its rotation. */
static bool has_current_rotation(struct setup *setup, const struct bundle *old)
{
    return old->rotation && !setup_find_newer_server(setup);
}

static int adopt_revision(struct setup *setup, const struct probed_server *server)
{
    if (!server->is_ours || !*server->revision)
        return 0;
    return setup_add_revision(setup, server->revision);
}

/* The revision of the named server comes last, so that it becomes the current one. */
static int adopt_revisions(struct setup *setup)
{
    const char *from = setup_find_server(setup, setup->from);
    const struct probed_server *named = NULL;
    for (int i = 0; i < setup->probed_count; i++) {
        const struct probed_server *server = &setup->probed[i];
        if (from && strcmp(server->entry, from) == 0)
            named = server;
        else if (adopt_revision(setup, server) < 0)
            return -EINVAL;
    }
    return named ? adopt_revision(setup, named) : 0;
}

/* Returns whether a server records that a running rotation introduces the password. */
static bool is_new_password(struct setup *setup, const char *password)
{
    const char *fingerprint = setup_fingerprint(setup, password);
    for (int i = 0; i < setup->probed_count; i++)
        if (setup->probed[i].is_ours && strcmp(setup->probed[i].new_password, fingerprint) == 0)
            return true;
    return false;
}

/* After --finish has begun, a server's second password is the old one. Returns the old password in either case. */
static const char *correct_rotation_stage(struct setup *setup, struct recovery *recovery)
{
    struct bundle *common = &recovery->common;
    if (!common->second_password || !is_new_password(setup, common->password))
        return common->password;
    /* A server that was interrupted between its two files has the new password in both. */
    if (recovery->further_password)
        common->second_password = recovery->further_password;
    setup->bundle.rotation = ROTATION_SWITCH;
    setup->bundle.second_password = common->password;
    setup_allow_replacing(setup, common->second_password);
    setup_allow_replacing(setup, common->password);
    return common->second_password;
}

/* A host that was removed while it was down still has the old list of servers, and the old password. */
static int check_not_removed(struct setup *setup, const struct bundle *old)
{
    const struct bundle current = setup->bundle;
    const char *entry = setup_find_server(setup, setup->from);
    if (!entry || !old->servers)
        return 0;
    setup->bundle = *old;
    bool is_removed = !setup_find_server(setup, entry) && setup_may_replace(setup, setup_format_removal(setup, entry));
    setup->bundle = current;
    if (!is_removed)
        return 0;
    if (setup_find_newer_server(setup))
        return 0; /* another copy of the directory may have added it again */
    return errmsg_set(&setup->errmsg, -ESTALE,
                      "%s was removed from the store, so nothing was changed. Name a current server with --from",
                      entry);
}

static bool accepts_password(const struct bundle *server, const char *password)
{
    if (server->second_password && strcmp(password, server->second_password) == 0)
        return true;
    return strcmp(password, server->password) == 0;
}

static bool accepts_all_of(const struct bundle *server, const struct bundle *other)
{
    if (other->second_password && !accepts_password(server, other->second_password))
        return false;
    return accepts_password(server, other->password);
}

/* Returns the password of `both` that `single` does not accept. */
static const char *find_further_password(const struct bundle *both, const struct bundle *single)
{
    return accepts_password(single, both->password) ? both->second_password : both->password;
}

/* An interrupted rotation leaves some servers with a further password. Those are ahead if it is known to be the new
 * one. Otherwise it is withdrawn, or no client has it yet, so it can be dropped. */
static bool is_ahead(struct setup *setup, const struct bundle *both, const struct bundle *single)
{
    return is_new_password(setup, find_further_password(both, single));
}

/* Fails unless the named server, which has `named`, is at least as current as the server `entry`. Resumes the last
 * stage of a rotation if `entry` accepts a password that the named server does not. */
static int compare_passwords(struct setup *setup, const struct bundle *named, const char *entry,
                             const struct bundle *other)
{
    bool has_all = accepts_all_of(named, other), other_has_all = accepts_all_of(other, named);
    if (has_all && other_has_all)
        return 0;
    if (!has_all && !other_has_all)
        return errmsg_set(
            &setup->errmsg, -ESTALE,
            "%s and %s have different passwords, so nothing was changed. One of them was removed, or has "
            "an old state. Find the server whose files /etc/kvfs/password* lack a working client's password. "
            "Run `kv setup reset --server` on that server, and name the other with --from",
            setup->from, entry);
    if (has_all && is_ahead(setup, named, other))
        return 0; /* the other server has yet to accept the new password */
    if (other_has_all && !is_ahead(setup, other, named)) {
        /* The other server has yet to withdraw the old password, which `rotate --finish` does. */
        setup->bundle.rotation = ROTATION_WITHDRAW;
        setup->bundle.second_password = named->password;
        return 0;
    }
    return errmsg_set(&setup->errmsg, -ESTALE,
                      "%s is at a later stage of a rotation than %s, so nothing was changed. Repeat the command with "
                      "--from %s",
                      entry, setup->from, entry);
}

/* Also lets the next rotation replace what an interrupted one has left on the server. */
static int compare_server(struct setup *setup, struct recovery *recovery, const struct probed_server *server)
{
    const struct bundle *named = &recovery->common;
    struct bundle other = {0};
    const char *entry = server->entry, *config = server->config, *second;
    const char *print_second = "sh -c 'cat " SETUP_SECOND_FILE " 2>/dev/null || true'";
    if (fetch_credentials(setup, entry, &other) < 0 || setup_run_on(setup, entry, print_second, NULL, &second) != 0)
        return setup_fail_on_host(setup);

    second = setup_next_line(setup, &second);
    bool uses_second = !config || setup_uses_second_password(setup, config); /* a lost file may have had the setting */
    if (*second && uses_second)
        other.second_password = second;

    if (compare_passwords(setup, named, entry, &other) < 0)
        return -ESTALE;
    if (strcmp(other.ca, named->ca) != 0)
        setup_allow_replacing(setup, other.ca);
    if (*second && !accepts_password(named, second))
        setup_allow_replacing(setup, second);

    if (accepts_all_of(named, &other))
        return 0;
    recovery->further_password = find_further_password(&other, named);
    if (!is_new_password(setup, named->password))
        return 0; /* a password that a server still sends is replaced only by one that is known to be newer */
    setup_allow_replacing(setup, recovery->further_password);
    setup_allow_replacing(setup, named->password); /* it may be in password.second, which must be removed */
    return 0;
}

/* A host that was removed before a new CA lists servers that have that CA. */
static int check_shared_ca(struct setup *setup)
{
    const char *other = NULL;
    int own_count = 0, other_count = 0;
    for (int i = 0; i < setup->probed_count; i++) {
        own_count += setup->probed[i].is_ours;
        other_count += setup->probed[i].is_foreign;
        if (setup->probed[i].is_foreign)
            other = setup->probed[i].entry;
    }
    if (!other)
        return 0;
    if (own_count > other_count)
        return 0; /* most servers have the named server's CA, so the others have left its store */
    return errmsg_set(
        &setup->errmsg, -ESTALE,
        "%s and %s have different CAs, so nothing was changed. If %s was removed, or has an old state, name a "
        "current server with --from. If %s now belongs to another store, block ssh to it for this command",
        setup->from, other, setup->from, other);
}

static int compare_servers(struct setup *setup, struct recovery *recovery)
{
    if (check_shared_ca(setup) < 0)
        return -ESTALE;
    for (int i = 0; i < setup->probed_count; i++)
        if (setup->probed[i].is_ours && compare_server(setup, recovery, &setup->probed[i]) < 0)
            return -EIO;
    return 0;
}

static int plan_file(struct setup *setup, const struct recovery *recovery, const char *path, const char *text)
{
    if (!recovery->replaces_files)
        return setup_plan_exact(setup, path, 0600, text) ? 0 : -EEXIST;
    struct setup_file *file = setup_plan(setup, path, 0600);
    if (!file)
        return -EINVAL;
    file->text = text;
    return 0;
}

/* Returns the identity in the directory's outdated bundle of a server, or NULL. */
static const char *find_kept_identity(struct setup *setup, const char *entry)
{
    const char *path = setup_bundle_path(setup, entry), *text = setup_read_text(setup, path);
    struct bundle old;
    if (!text || setup_decode_bundle(setup, path, text, &old) < 0)
        return NULL;
    return old.identity;
}

/* An outdated bundle must not remain for a server that cannot be read, because `apply` would install its password. */
static int plan_server(struct setup *setup, struct recovery *recovery, const struct probed_server *server)
{
    struct bundle bundle = recovery->common;
    const char *entry = server->entry, *shard = setup_find_shard(setup, entry);
    if (!server->is_ours || setup_fetch(setup, entry, "node.pem", &bundle.identity) != 0) {
        bundle.identity = recovery->replaces_files ? find_kept_identity(setup, entry) : NULL;
        if (bundle.identity)
            setup_report(setup, "%s could not be read, so its file keeps an earlier certificate. Run: kv setup renew%s",
                         entry, setup_dir_option(setup));
    }

    if (!bundle.identity) {
        recovery->unreachable = entry;
        return 0;
    }

    /* The store reports its members in another order, and a shard forms again only if all lists are equal. */
    const char *members = server->is_ours && server->config ? setup_find_setting(setup, server->config, "members") : "";
    if (*members && strcmp(members, shard) != 0)
        setup_allow_replacing(setup, members);

    bundle.server = entry;
    bundle.bucket = setup->bundle.bucket;
    bundle.shards = setup_list_has(bundle.servers, entry) ? NULL : shard;
    bundle.replaces = setup->bundle.replaces;
    return plan_file(setup, recovery, setup_bundle_path(setup, entry), setup_encode_bundle(setup, &bundle));
}

static int plan_files(struct setup *setup, struct recovery *recovery)
{
    const struct bundle *common = &recovery->common;
    const char *password = setup_format(setup, "%s\n", recovery->password);
    if (plan_file(setup, recovery, setup_dir_path(setup, "password"), password) < 0)
        return -EINVAL;
    if (!setup_plan_exact(setup, setup_dir_path(setup, "ca.pem"), 0644, common->ca) ||
        plan_file(setup, recovery, setup_bundle_path(setup, NULL), setup_encode_bundle(setup, common)) < 0)
        return -EINVAL;
    for (int i = 0; i < setup->probed_count; i++)
        if (plan_server(setup, recovery, &setup->probed[i]) < 0)
            return -EINVAL;
    return plan_file(setup, recovery, setup_dir_path(setup, "store.json"), setup_encode_bundle(setup, &setup->bundle));
}

/* Keeps what the outdated directory knows of earlier states, so that a host which still has one can be updated. */
static int continue_history(struct setup *setup, const struct bundle *old, const char *password)
{
    const char *old_password = setup_read_text(setup, setup_dir_path(setup, "password"));
    if (!old_password)
        return -EINVAL;
    setup->bundle.replaces = old->replaces;
    const char *rest = old_password;
    if (*old_password && strcmp(setup_next_line(setup, &rest), password) != 0)
        setup_allow_replacing(setup, old_password);
    if (strcmp(old->servers, setup->bundle.servers) != 0)
        setup_allow_replacing(setup, old->servers);
    setup_allow_replacing_bucket(setup, &old->bucket);
    return 0;
}

static int remove_former_bundles(struct setup *setup, const struct bundle *old)
{
    const char *entries[MEMBERS_MAX + 1];
    if (setup_split_all_servers(setup, old, entries) < 0)
        return -EINVAL;
    for (const char **entry = entries; *entry; entry++)
        if (!setup_find_server(setup, *entry) && unlink(setup_bundle_path(setup, *entry)) == 0)
            setup_report(setup, "removed %s", setup_bundle_path(setup, *entry));
    return 0;
}

static void report_next_steps(struct setup *setup)
{
    bool is_rotating = setup->bundle.rotation == ROTATION_ACCEPT;
    if (setup->bundle.rotation >= ROTATION_SWITCH)
        setup_report(setup, "A rotation is unfinished. First run: kv setup rotate --finish%s", setup_dir_option(setup));
    if (setup->bundle.rotation == ROTATION_WITHDRAW && !is_new_password(setup, setup->bundle.second_password))
        setup_report(setup, "No server records which password is the new one, so rotate again afterwards.");
    if (access(setup_dir_path(setup, "ca.key"), F_OK) == 0) {
        if (is_rotating)
            setup_report(setup, "A rotation is unfinished. Complete it, and rotate again to get a new password.");
        return;
    }
    setup_report(setup,
                 "A new CA locks out each team whose file is missing. %s, run `kv user remove NAME` on a server and "
                 "`kv setup team NAME` here for each team, and install the new file on its hosts.",
                 is_rotating ? "After the rotation" : "Before the rotation");
    setup_report(setup, "No server has the CA's key. Next, replace the CA: kv setup rotate --ca%s",
                 setup_dir_option(setup));
    setup_report(setup, "Add --days there if the certificates should not last %d days.", SETUP_DAYS_MAX);
    if (is_rotating)
        setup_report(setup, "That continues an unfinished rotation. Afterwards, rotate again to get a new password.");
}

int setup_recover(struct setup *setup)
{
    struct recovery recovery = {0};
    struct bundle old = {0}, *store = &setup->bundle;
    if (fetch_store(setup, &recovery.common) < 0)
        return setup_fail_on_host(setup);
    if (setup_check_cache(setup, store->cache) < 0 || setup_mkdir(setup, setup->dir, 0700) < 0)
        return -EINVAL;
    if (setup_lock(setup, setup->dir) < 0 || setup_probe(setup, recovery.common.ca) < 0)
        return -EINVAL;
    recovery.replaces_files = load_outdated(setup, recovery.common.ca, &old) && !has_current_rotation(setup, &old);
    if (recovery.replaces_files && continue_history(setup, &old, recovery.common.password) < 0)
        return -EINVAL;
    if (check_not_removed(setup, &old) < 0 || compare_servers(setup, &recovery) < 0)
        return -EIO;
    recovery.password = correct_rotation_stage(setup, &recovery);
    recovery.common.servers = store->servers;
    recovery.common.replaces = store->replaces;
    int rc = plan_files(setup, &recovery);
    bool keeps_directory = old.servers && !recovery.replaces_files;
    if (rc < 0 && keeps_directory)
        return errmsg_set(&setup->errmsg, -EEXIST,
                          "%s has another CA than the store, or an unfinished rotation, so it was kept; create a new "
                          "directory with --dir",
                          setup->dir);
    if (rc < 0 || setup_commit(setup) < 0)
        return -EINVAL;
    if (recovery.replaces_files && remove_former_bundles(setup, &old) < 0)
        return -EINVAL;
    /* The revisions come last, so that an interrupted update leaves the directory outdated. */
    if (setup_refresh_teams(setup, &recovery.common) < 0 || adopt_revisions(setup) < 0)
        return -EINVAL;
    report_next_steps(setup);
    if (recovery.unreachable)
        return errmsg_set(
            &setup->errmsg, -EIO,
            "%s lacks the current file of %s, which could not be read there. Start that server and repeat "
            "this command. If it is lost, first run `kv setup remove%s %s`",
            setup->dir, recovery.unreachable, setup_dir_option(setup), recovery.unreachable);
    return 0;
}
