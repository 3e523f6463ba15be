/* kv setup init, add and renew: maintain the setup directory. Its files are written in this order:
 *
 *   store.json     the servers and the cache size
 *   password
 *   ca.key         the CA's certificate and private key
 *   ca.pem         the certificate alone. Once it exists, a lost password or key is an error, because hosts may use it.
 *   HOST.server    a server's bundle
 *   client         the bundle of all clients
 */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/os/random.h"
#include "kvcore/tls/authority.h"
#include "kvcore/topology/password.h"

#include <inttypes.h>
#include <unistd.h>

enum { CA_DAYS = 20 * 365 };

static const char *path_of(struct setup *setup, const char *name)
{
    return setup_format(setup, "%s/%s", setup->dir, name);
}

static const char *bundle_path(struct setup *setup, const char *entry)
{
    return entry ? path_of(setup, setup_format(setup, "%s.server", setup_parse_server(entry).host))
                 : path_of(setup, "client");
}

/* Returns the planned store.json, and loads it into setup->bundle if it exists. */
static struct setup_file *open_directory(struct setup *setup, bool creates)
{
    const char *path = path_of(setup, "store.json");
    if (!creates && access(path, F_OK) < 0) {
        setup_fail_errno(setup, "read", path);
        errmsg_append(&setup->errmsg, "; use --dir to name the directory that `kv setup init` created");
        return NULL;
    }
    if (setup_mkdir(setup, setup->dir, 0700) < 0 || setup_lock(setup, setup->dir) < 0)
        return NULL;
    struct setup_file *file = setup_plan(setup, path, 0600);
    return file && file->text && setup_decode_bundle(setup, path, file->text, &setup->bundle) < 0 ? NULL : file;
}

static struct setup_file *plan_secret(struct setup *setup, const char *name, bool is_new_store)
{
    struct setup_file *file = setup_plan(setup, path_of(setup, name), 0600);
    if (file && file->text && is_new_store)
        setup_fail_conflict(setup, file->path);
    else if (file && !file->text && !is_new_store && access(path_of(setup, "ca.pem"), F_OK) == 0)
        errmsg_set(&setup->errmsg, -ENOENT, "%s is missing; restore it from a backup", file->path);
    else
        return file;
    return NULL;
}

static int plan_password(struct setup *setup, bool is_new_store)
{
    struct login login;
    struct setup_file *file = plan_secret(setup, "password", is_new_store);
    if (!file)
        return -EINVAL;
    if (!file->text) {
        snprintf(login.password, sizeof login.password, "%016" PRIx64 "%016" PRIx64 "%016" PRIx64, random_nonzero(),
                 random_nonzero(), random_nonzero());
        file->text = setup_format(setup, "%s\n", login.password);
    } else if (password_read(file->path, login.password, sizeof login.password, &setup->errmsg) < 0) {
        return -EINVAL;
    }
    json_t *password = json_string(login.password);
    if (json_array_append_new(setup->strings, password) < 0)
        return errmsg_set(&setup->errmsg, -EINVAL, "%s is not in UTF-8", file->path);
    setup->bundle.password = json_string_value(password);
    return 0;
}

/* Returns the CA's identity, or NULL with a message. */
static const char *plan_ca(struct setup *setup, bool is_new_store)
{
    char *pem;
    struct setup_file *file = plan_secret(setup, "ca.key", is_new_store);
    if (!file)
        return NULL;
    if (!file->text) {
        if (authority_create(CA_DAYS, &pem, &setup->errmsg) < 0)
            return NULL;
        file->text = setup_take(setup, pem);
    }
    if (authority_get_certificate(file->text, &pem, &setup->errmsg) < 0) {
        errmsg_set(&setup->errmsg, -EINVAL, "%s: %s", file->path, setup->errmsg.text);
        return NULL;
    }
    setup->bundle.ca = setup_take(setup, pem);
    return setup_plan_exact(setup, path_of(setup, "ca.pem"), 0644, setup->bundle.ca) ? file->text : NULL;
}

/* `entry` is NULL for the clients' bundle. */
static int plan_bundle(struct setup *setup, const char *ca_identity, const char *entry, bool renews)
{
    struct bundle bundle = setup->bundle, old = {0};
    struct setup_file *file = setup_plan(setup, bundle_path(setup, entry), 0600);
    if (!file)
        return -EINVAL;
    if (file->text &&
        (setup_decode_bundle(setup, file->path, file->text, &old) < 0 || !old.ca || strcmp(old.ca, bundle.ca) != 0))
        return setup_fail_conflict(setup, file->path);
    bundle.server = entry;
    bundle.identity = entry && !renews && old.server && strcmp(old.server, entry) == 0 ? old.identity : NULL;
    if (entry && !bundle.identity) {
        char *pem;
        int rc = authority_issue(ca_identity, setup_parse_server(entry).host, setup->days, &pem, &setup->errmsg);
        if (rc < 0)
            return rc;
        bundle.identity = setup_take(setup, pem);
    }
    file->text = setup_encode_bundle(setup, &bundle);
    return 0;
}

static int write_directory(struct setup *setup, struct setup_file *store, bool renews)
{
    const char *entries[MEMBERS_MAX + 1];
    store->text = setup_encode_bundle(setup, &setup->bundle);
    if (setup_split_servers(setup, setup->bundle.servers, entries) < 0 || plan_password(setup, !store->old_text) < 0)
        return -EINVAL;
    const char *ca_identity = plan_ca(setup, !store->old_text);
    int rc = ca_identity ? 0 : -EINVAL;
    for (const char **entry = entries; rc == 0 && *entry; entry++)
        rc = plan_bundle(setup, ca_identity, *entry, renews);
    if (rc == 0)
        rc = plan_bundle(setup, ca_identity, NULL, false);
    return rc < 0 ? rc : setup_commit(setup);
}

static int report_next_steps(struct setup *setup, const char *servers)
{
    const char *entries[MEMBERS_MAX + 1];
    int rc = setup_split_servers(setup, servers, entries);
    setup_report(setup, "Next, run:");
    for (const char **entry = entries; rc == 0 && *entry; entry++)
        setup_report(setup, "  ssh root@%s kv setup server < %s", setup_parse_server(*entry).host,
                     bundle_path(setup, *entry));
    return rc;
}

int setup_init(struct setup *setup)
{
    struct bundle *bundle = &setup->bundle;
    struct setup_file *store = open_directory(setup, true);
    if (!store)
        return -EINVAL;
    if (!store->text)
        *bundle = (struct bundle){.servers = setup->operand, .cache = setup->cache};
    if (strcmp(bundle->servers, setup->operand) != 0 ||
        strcmp(bundle->cache ? bundle->cache : "", setup->cache ? setup->cache : "") != 0)
        return errmsg_set(
            &setup->errmsg, -EEXIST,
            "%s already describes %s on %s; use --dir for another store, or `kv setup add` for another server",
            setup->dir, bundle->cache ? setup_format(setup, "a cache of %s", bundle->cache) : "a store",
            bundle->servers);
    if (write_directory(setup, store, false) < 0 || report_next_steps(setup, bundle->servers) < 0)
        return -EINVAL;
    setup_report(setup, "  ssh root@CLIENT kv setup client /mnt/kv < %s", bundle_path(setup, NULL));
    setup_report(setup, "Every user of a client gets full access, unless you add --group GROUP or --root-only.");
    setup_report(setup, "Keep %s secret, and run `kv setup renew` before the certificates expire.", setup->dir);
    const char *comma = strchr(bundle->servers, ',');
    if (comma && !strchr(comma + 1, ','))
        setup_report(setup, "Two servers have no automatic failover; `kv setup add` adds a third.");
    return 0;
}

int setup_add(struct setup *setup)
{
    const char *entries[MEMBERS_MAX + 1];
    struct bundle *bundle = &setup->bundle;
    struct setup_file *store = open_directory(setup, false);
    if (!store || setup_split_servers(setup, setup->operand, entries) < 0)
        return -EINVAL;
    if (!strchr(bundle->servers, ','))
        return errmsg_set(&setup->errmsg, -EINVAL,
                          "%s describes a single server; set up a new store with several, and copy the data with `kv "
                          "dump` and `kv load`",
                          setup->dir);
    for (const char **entry = entries; *entry; entry++)
        if (!strstr(setup_format(setup, ",%s,", bundle->servers), setup_format(setup, ",%s,", *entry)))
            bundle->servers = setup_format(setup, "%s,%s", bundle->servers, *entry);
    int rc = write_directory(setup, store, false);
    return rc < 0 ? rc : report_next_steps(setup, setup->operand);
}

int setup_renew(struct setup *setup)
{
    struct setup_file *store = open_directory(setup, false);
    int rc = store ? write_directory(setup, store, true) : -EINVAL;
    return rc < 0 ? rc : report_next_steps(setup, setup->bundle.servers);
}
