/* kv setup init, add and renew: maintain the setup directory. Its files are written in this order:
 *
 *   revisions      see setup_probe.c
 *   store.json     the servers, the cache size, the bucket, and the state of a rotation
 *   password
 *   ca.key         the CA's certificate and private key; missing after `init --from`, until the CA is rotated
 *   ca.pem         the certificate alone. Once it exists, no lost password or key is generated again: hosts may use it.
 *   HOST.server    a server's bundle
 *   client         the bundle of all clients
 *   NAME.client    a team's bundle (setup_team.c)
 */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/os/random.h"
#include "kvcore/tls/authority.h"
#include "kvcore/topology/password.h"

#include <inttypes.h>
#include <time.h>
#include <unistd.h>

enum { CA_DAYS = 20 * 365, DAY_S = 24 * 60 * 60 };

const char *setup_dir_path(struct setup *setup, const char *name)
{
    return setup_format(setup, "%s/%s", setup->dir, name);
}

const char *setup_bundle_path(struct setup *setup, const char *entry)
{
    return setup_dir_path(setup, entry ? setup_format(setup, "%s.server", setup_parse_server(entry).host) : "client");
}

int setup_open_directory(struct setup *setup, bool creates)
{
    const char *path = setup_dir_path(setup, "store.json");
    if (!creates && access(path, F_OK) < 0) {
        int rc = setup_fail_errno(setup, "read", path);
        errmsg_append(&setup->errmsg, "; use --dir to name the directory that `kv setup init` created. If it is lost, "
                                      "recreate it with `kv setup init --from SERVER`");
        return rc;
    }
    if (setup_mkdir(setup, setup->dir, 0700) < 0 || setup_lock(setup, setup->dir) < 0)
        return -EINVAL;
    const struct setup_file *file = setup_plan(setup, path, 0600);
    setup->file_count = 0;
    if (!file || !file->text)
        return file ? 0 : -EINVAL;
    int rc = setup_decode_bundle(setup, path, file->text, &setup->bundle);
    if (rc < 0 && rc != -ENOTSUP) /* a file from a newer release is not broken */
        errmsg_append(&setup->errmsg, "; if you cannot repair the file, run `kv setup init --from SERVER --dir NEW`");
    return rc;
}

/* --- the password and the CA --- */

const char *setup_generate_password(struct setup *setup)
{
    return setup_format(setup, "%016" PRIx64 "%016" PRIx64 "%016" PRIx64, random_nonzero(), random_nonzero(),
                        random_nonzero());
}

const char *setup_generate_ca(struct setup *setup)
{
    char *pem;
    return authority_create(CA_DAYS, &pem, &setup->errmsg) < 0 ? NULL : setup_take(setup, pem);
}

static const char *certificate_of(struct setup *setup, const char *identity, const char *path)
{
    char *pem;
    if (authority_get_certificate(identity, &pem, &setup->errmsg) == 0)
        return setup_take(setup, pem);
    errmsg_set(&setup->errmsg, -EINVAL, "%s: %s", path, setup->errmsg.text);
    return NULL;
}

static int fail_without_ca_key(struct setup *setup)
{
    return errmsg_set(&setup->errmsg, -ENOENT,
                      "%s is missing; restore it from a backup, or replace the CA with `kv setup rotate --ca` and `kv "
                      "setup rotate --finish`",
                      setup_dir_path(setup, "ca.key"));
}

static int plan_password(struct setup *setup, bool is_new_store, struct bundle *bundle)
{
    struct login login;
    struct setup_file *file = setup_plan(setup, setup_dir_path(setup, "password"), 0600);
    if (!file)
        return -EINVAL;
    if (file->text && is_new_store)
        return setup_fail_conflict(setup, file->path);
    if (!file->text && !is_new_store && access(setup_dir_path(setup, "ca.pem"), F_OK) == 0)
        return errmsg_set(&setup->errmsg, -ENOENT, "%s is missing; restore it from a backup", file->path);
    bool is_rotated = setup->bundle.rotation == ROTATION_WITHDRAW;
    if (is_rotated || !file->text) {
        bundle->password = is_rotated ? setup->bundle.second_password : setup_generate_password(setup);
        file->text = setup_format(setup, "%s\n", bundle->password);
        return 0;
    }
    if (password_read(file->path, login.password, sizeof login.password, &setup->errmsg) < 0)
        return -EINVAL;
    json_t *password = json_string(login.password);
    if (json_array_append_new(setup->strings, password) < 0)
        return errmsg_set(&setup->errmsg, -EINVAL, "%s is not in UTF-8", file->path);
    bundle->password = json_string_value(password);
    return 0;
}

/* Sets bundle->ca, and bundle->identity to the CA's, which remains NULL if the key is lost. */
static int plan_ca(struct setup *setup, bool is_new_store, struct bundle *bundle)
{
    const char *path = setup_dir_path(setup, "ca.pem");
    const char *rotated = setup->bundle.rotation == ROTATION_WITHDRAW ? setup->bundle.identity : NULL;
    struct setup_file *key = setup_plan(setup, setup_dir_path(setup, "ca.key"), 0600), *certificate;
    if (!key)
        return -EINVAL;
    if (key->text && is_new_store)
        return setup_fail_conflict(setup, key->path);
    if (!key->text && !rotated && !is_new_store && access(path, F_OK) == 0) {
        setup->file_count--;
        certificate = setup_plan(setup, path, 0644);
        bundle->ca = certificate ? certificate->text : NULL;
        return bundle->ca ? 0 : -EINVAL;
    }
    bundle->identity = key->text = rotated ? rotated : key->text ? key->text : setup_generate_ca(setup);
    if (!key->text || !(bundle->ca = certificate_of(setup, key->text, key->path)))
        return -EINVAL;
    certificate = rotated ? setup_plan(setup, path, 0644) : setup_plan_exact(setup, path, 0644, bundle->ca);
    if (certificate && rotated)
        certificate->text = bundle->ca;
    return certificate ? 0 : -EINVAL;
}

/* Adds the new password and CA of a rotation to the old ones in `bundle`. */
static int add_new_credentials(struct setup *setup, struct bundle *bundle)
{
    const struct bundle *store = &setup->bundle;
    bundle->second_password = store->second_password;
    setup_allow_replacing(setup, bundle->password);
    setup_allow_replacing(setup, bundle->second_password);
    if (!store->identity)
        return 0;
    const char *ca = certificate_of(setup, store->identity, setup_dir_path(setup, "store.json"));
    if (!ca)
        return -EINVAL;
    setup_allow_replacing(setup, bundle->ca);
    const char *second_ca = strstr(bundle->ca + 1, "-----BEGIN CERTIFICATE");
    if (second_ca) /* `init --from` has found an unfinished rotation, which some hosts have not begun */
        setup_allow_replacing(setup, setup_format(setup, "%.*s", (int)(second_ca - bundle->ca), bundle->ca));
    bundle->ca = setup_format(setup, "%s%s", bundle->ca, ca);
    setup_allow_replacing(setup, bundle->ca);
    if (setup->switches_ca)
        bundle->identity = store->identity;
    return 0;
}

/* --- the bundles --- */

/* Returns the value of --name for a server, such as "a,a.example.org", or NULL. */
static const char *find_names(struct setup *setup, const char *entry)
{
    for (const char *const *option = setup->names; *option; option++) {
        const char *names = strchr(*option, '=') + 1;
        const char *server = setup_find_server(setup, setup_take(setup, strndup(*option, strcspn(*option, "="))));
        if (server && strcmp(server, entry) == 0)
            return setup_format(setup, "%s%s%s", entry, *names ? "," : "", names);
    }
    return NULL;
}

/* Returns a new identity with the names of `previous`, unless --name gives others. */
static const char *issue_identity(struct setup *setup, const char *ca_identity, const char *entry, const char *previous)
{
    const char *hosts[MEMBERS_MAX + 1], *names = find_names(setup, entry);
    char *pem;
    if (setup_split_servers(setup, names ? names : entry, hosts) < 0 ||
        (!ca_identity && fail_without_ca_key(setup) < 0))
        return NULL;
    for (const char **host = hosts; *host; host++)
        *host = setup_format(setup, "%s", setup_parse_server(*host).host);
    int days = setup->days ? setup->days : SETUP_DAYS_MAX;
    setup->expiry_s = time(NULL) + (time_t)days * DAY_S;
    if (authority_issue(ca_identity, hosts, names ? NULL : previous, days, &pem, &setup->errmsg) == 0)
        return setup_take(setup, pem);
    errmsg_append(&setup->errmsg, "; use --days, or replace the CA with `kv setup rotate --ca`");
    return NULL;
}

/* Returns the CA that signs a server's next certificate. The new CA of a rotation normally waits until all hosts trust
 * it. An expired certificate cannot wait, because the old CA may have expired too, or lost its key. */
static const char *choose_ca(struct setup *setup, const struct bundle *common, const char *identity)
{
    const char *new_ca = setup->bundle.identity;
    struct errmsg errmsg;
    if (!identity)
        return common->identity ? common->identity : new_ca;
    bool uses_new_ca = new_ca && (authority_has_signed(new_ca, identity) ||
                                  authority_check(common->ca, identity, &errmsg) == -EKEYEXPIRED);
    return uses_new_ca ? new_ca : common->identity;
}

/* `common` has the old password first, and the identity of the signing CA. `entry` is NULL for the clients' bundle. */
static int plan_bundle(struct setup *setup, const struct bundle *common, const char *entry, bool renews)
{
    struct bundle bundle = *common, old = {0};
    struct setup_file *file = setup_plan(setup, setup_bundle_path(setup, entry), 0600);
    if (!file)
        return -EINVAL;
    if (file->text && (setup_decode_bundle(setup, file->path, file->text, &old) < 0 || !old.ca ||
                       (strcmp(old.ca, bundle.ca) != 0 && !setup_may_replace(setup, old.ca))))
        return setup_fail_conflict(setup, file->path);
    if (bundle.second_password && setup->bundle.rotation >= (entry ? ROTATION_SWITCH : ROTATION_CLIENTS)) {
        bundle.password = common->second_password;
        bundle.second_password = common->password;
    }
    bundle.server = entry;
    if (entry)
        bundle.bucket = setup->bundle.bucket;
    bundle.identity = entry && old.server && strcmp(old.server, entry) == 0 ? old.identity : NULL;
    if (entry && !setup_list_has(bundle.servers, entry))
        bundle.shards = setup_find_shard(setup, entry);
    const char *ca = choose_ca(setup, common, bundle.identity);
    bool is_current = bundle.identity && (!ca || authority_has_signed(ca, bundle.identity));
    if (entry && (renews || !is_current) && !(bundle.identity = issue_identity(setup, ca, entry, bundle.identity)))
        return -EINVAL;
    file->text = setup_encode_bundle(setup, &bundle);
    return 0;
}

/* Returns whether the plan changes an existing bundle of a server. `first` is the index of the first one. */
static bool changes_servers(const struct setup *setup, int first)
{
    for (int i = first; i < setup->file_count; i++)
        if (setup->files[i].old_text && strcmp(setup->files[i].old_text, setup->files[i].text) != 0)
            return true;
    return false;
}

int setup_write_directory(struct setup *setup, bool renews)
{
    const char *entries[MEMBERS_MAX + 1];
    const struct bundle *store = &setup->bundle;
    struct bundle common = {.servers = store->servers, .cache = store->cache};
    struct setup_file *file = setup_plan(setup, setup_dir_path(setup, "store.json"), 0600);
    if (!file || setup_split_all_servers(setup, store, entries) < 0 ||
        plan_password(setup, !file->old_text, &common) < 0 || plan_ca(setup, !file->old_text, &common) < 0 ||
        (store->rotation && store->rotation != ROTATION_WITHDRAW && add_new_credentials(setup, &common) < 0))
        return -EINVAL;
    setup->expiry_s = 0;
    common.replaces = store->replaces;
    int first_server = setup->file_count;
    for (const char **entry = entries; *entry; entry++)
        if (plan_bundle(setup, &common, *entry, renews) < 0)
            return -EINVAL;
    bool is_new_revision = changes_servers(setup, first_server);
    file->text = setup_encode_bundle(setup, store);
    if (plan_bundle(setup, &common, NULL, false) < 0)
        return -EINVAL;
    if (is_new_revision && setup_add_revision(setup, setup_format(setup, "%016" PRIx64, random_nonzero())) < 0)
        return -EINVAL;
    if (setup_commit(setup) < 0)
        return -EINVAL;
    char date[sizeof "YYYY-MM-DD"];
    struct tm expiry;
    if (setup->expiry_s && strftime(date, sizeof date, "%F", gmtime_r(&setup->expiry_s, &expiry)))
        setup_report(setup, "The new certificates expire on %s.", date);
    return setup_refresh_teams(setup, &common);
}

/* --- the subcommands --- */

const char *setup_dir_option(struct setup *setup)
{
    if (strcmp(setup->dir, SETUP_DIR_DEFAULT) == 0)
        return "";
    return setup_format(setup, " --dir %s", setup_quote(setup, setup->dir));
}

/* An existing cache may gain, change or lose its bucket. */
static int set_bucket(struct setup *setup)
{
    const struct bucket_values old = setup->bundle.bucket;
    setup->bundle.bucket = setup->bucket;
    if (setup_check_bucket(setup, &setup->bundle) < 0)
        return -EINVAL;

    setup_allow_replacing_bucket(setup, &old);
    if (old.of[OPTION_BUCKET] && !setup->bucket.of[OPTION_BUCKET])
        setup_report(setup, "%s no longer has the bucket %s. An installed server keeps it until you edit kvcored.conf.",
                     setup->dir, old.of[OPTION_BUCKET]);
    return 0;
}

int setup_init(struct setup *setup)
{
    struct bundle *bundle = &setup->bundle;
    if (setup->from)
        return setup_recover(setup);
    if (setup_read_bucket_files(setup) < 0 || setup_open_directory(setup, true) < 0)
        return -EINVAL;
    if (!bundle->servers)
        *bundle = (struct bundle){.servers = setup->operand, .cache = setup->cache};
    else if (access(setup_dir_path(setup, "ca.pem"), F_OK) == 0 && access(setup_dir_path(setup, "ca.key"), F_OK) < 0)
        return fail_without_ca_key(setup);

    bool becomes_cache = !bundle->cache && setup->bucket.of[OPTION_BUCKET];
    bool has_same_cache = strcmp(bundle->cache ? bundle->cache : "", setup->cache ? setup->cache : "") == 0;
    bool has_same_servers = strcmp(bundle->servers, setup->operand) == 0;
    if (has_same_servers && bundle->cache && setup->cache && !has_same_cache)
        return errmsg_set(&setup->errmsg, -EEXIST,
                          "%s already describes a cache of %s, so repeat --cache %s. To change the memory of the "
                          "running cache, run `kv config set --save maxmemory %s` on a server",
                          setup->dir, bundle->cache, bundle->cache, setup->cache);
    if (!has_same_servers || !(has_same_cache || becomes_cache))
        return errmsg_set(
            &setup->errmsg, -EEXIST,
            "%s already describes %s on %s; use --dir for another store, or `kv setup add` for another "
            "server. To delete it and start again, run `kv setup reset --delete-data` on each host that `apply` has "
            "reached, and `kv setup reset --dir %s` here",
            setup->dir, bundle->cache ? setup_format(setup, "a cache of %s", bundle->cache) : "a store",
            bundle->servers, setup_quote(setup, setup->dir));

    bundle->cache = setup->cache;
    if (set_bucket(setup) < 0 || setup_write_directory(setup, false) < 0)
        return -EINVAL;

    if (becomes_cache)
        setup_report(setup, "Warning: `kv setup apply` makes this store a cache, which can evict any file. First "
                            "protect each directory that must stay with `kv policy --evict never`.");
    setup_report(setup, "Next, run:");
    setup_report(setup, "  kv setup apply%s", setup_dir_option(setup));
    setup_report(setup, "  ssh root@CLIENT kv setup client --private /mnt/kv < %s",
                 setup_quote(setup, setup_bundle_path(setup, NULL)));
    setup_report(setup, "Keep %s secret, and back it up.", setup->dir);
    const char *comma = strchr(bundle->servers, ',');
    if (comma && !strchr(comma + 1, ','))
        setup_report(setup, "Two servers have no automatic failover; `kv setup add` adds a third.");
    return 0;
}

static int add_shard(struct setup *setup, const char *const *entries)
{
    const char *shard = setup_find_shard(setup, entries[0]);
    if (!entries[1])
        return errmsg_set(&setup->errmsg, -EINVAL, "a shard needs at least two servers, and three for a failover");
    if (shard && strcmp(shard, setup->operand) == 0 && strcmp(shard, setup->bundle.servers) != 0)
        return 0;
    for (; *entries; entries++)
        if ((shard = setup_find_shard(setup, *entries)))
            return errmsg_set(&setup->errmsg, -EEXIST, "%s already belongs to the shard of %s", *entries, shard);
    const char *shards = setup->bundle.shards;
    setup->bundle.shards = shards ? setup_format(setup, "%s %s", shards, setup->operand) : setup->operand;
    return 0;
}

static int add_members(struct setup *setup, const char *const *entries)
{
    const char *member = setup->shard_of ? setup_find_server(setup, setup->shard_of) : NULL;
    if (setup->shard_of && !member)
        return setup_fail_unknown_server(setup, setup->shard_of);
    const char *old = member ? setup_find_shard(setup, member) : setup->bundle.servers, *list = old;
    for (; *entries; entries++)
        if (!setup_list_has(list, *entries))
            list = setup_format(setup, "%s,%s", list, *entries);
    if (list != old)
        setup_replace_shard(setup, old, list);
    return 0;
}

int setup_add(struct setup *setup)
{
    const char *entries[MEMBERS_MAX + 1];
    if (setup_open_directory(setup, false) < 0 || setup_split_servers(setup, setup->operand, entries) < 0)
        return -EINVAL;
    if (setup->is_shard && !strchr(setup->bundle.servers, ','))
        return errmsg_set(&setup->errmsg, -EINVAL,
                          "%s describes a single server; give it replicas with `kv setup add` before you add a shard",
                          setup->dir);
    if ((setup->is_shard ? add_shard : add_members)(setup, entries) < 0)
        return -EINVAL;
    if (setup_check_bucket(setup, &setup->bundle) < 0 || setup_write_directory(setup, false) < 0)
        return -EINVAL;

    if (!setup->is_shard && !setup->shard_of) /* this command connects to no host, so it cannot tell */
        setup_report(setup, "If all earlier servers are destroyed, first run `kv setup remove --force`; see "
                            "\"Restore onto new hosts\" in docs/operating/recovery.md.");
    setup_report(setup, "Next, run: kv setup apply%s %s", setup_dir_option(setup), setup->operand);
    if (setup->is_shard)
        setup_report(setup, "Then, as root on a server: kv cluster add %s", setup->operand);
    return 0;
}

int setup_renew(struct setup *setup)
{
    if (setup_open_directory(setup, false) < 0)
        return -EINVAL;
    for (const char *const *option = setup->names; *option; option++) {
        const char *host = setup_take(setup, strndup(*option, strcspn(*option, "=")));
        if (!setup_find_server(setup, host))
            return setup_fail_unknown_server(setup, host);
    }
    if (setup_write_directory(setup, true) < 0)
        return -EINVAL;
    setup_report(setup, "Next, run: kv setup apply%s", setup_dir_option(setup));
    return 0;
}
