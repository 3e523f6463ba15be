/* kv setup init --from: recreates the setup directory from the running servers. */
#include "kvcore/cli/setup/setup_internal.h"

static const char *first_line(struct setup *setup, const char *text)
{
    return setup_take(setup, strndup(text, strcspn(text, "\r\n")));
}

/* Returns a value that has no spaces, without its quotes, or "". The operator may have edited the line. */
static const char *find_simple_value(struct setup *setup, const char *config, const char *name)
{
    const char *prefix = setup_format(setup, "\n%s", name);
    for (const char *at = config; (at = strstr(at, prefix));) {
        at += strlen(prefix);
        size_t skipped = strspn(at, " \t=\"'");
        if (skipped)
            return setup_take(setup, strndup(at + skipped, strcspn(at + skipped, " \t\r\n\"'#")));
    }
    return "";
}

static int fetch_store(struct setup *setup, struct bundle *common)
{
    struct bundle *store = &setup->bundle;
    const char *config, *client, *password, *second = NULL;
    if (setup_fetch(setup, setup->from, "kvcored.conf", &config) != 0 ||
        setup_fetch(setup, setup->from, "client.conf", &client) != 0 ||
        setup_fetch(setup, setup->from, "password", &password) != 0 ||
        setup_fetch(setup, setup->from, "ca.pem", &common->ca) != 0 ||
        (strstr(config, "\n" SETUP_SECOND_SETTING) && setup_fetch(setup, setup->from, "password.second", &second) != 0))
        return -EIO;
    common->password = first_line(setup, password);
    if (second) { /* clients may send it already, so the rotation continues */
        store->second_password = common->second_password = first_line(setup, second);
        store->rotation = ROTATION_ACCEPT;
    }
    const char *size = find_simple_value(setup, config, "maxmemory");
    if (*size && strcmp(find_simple_value(setup, config, "maxmemory-policy"), "allkeys-lru") == 0)
        store->cache = common->cache = size;
    const char *address = setup_find_setting(setup, client, "store"), *scheme_end = strstr(address, "://");
    store->servers = scheme_end ? scheme_end + strlen("://") : address;
    return strstr(config, "\nmembers") ? setup_fetch_shards(setup, setup->from, store) : 0;
}

/* Recreates everything but the CA's key, which no server has. */
int setup_recover(struct setup *setup)
{
    const char *entries[MEMBERS_MAX + 1];
    const struct bundle *store = &setup->bundle;
    struct bundle bundle = {0};
    if (fetch_store(setup, &bundle) < 0)
        return setup_fail_on_host(setup);
    if (setup_select_servers(setup, NULL, entries) < 0 || setup_check_cache(setup, store->cache) < 0 ||
        setup_mkdir(setup, setup->dir, 0700) < 0 || setup_lock(setup, setup->dir) < 0)
        return -EINVAL;
    bundle.servers = store->servers;
    if (!setup_plan_exact(setup, setup_dir_path(setup, "password"), 0600,
                          setup_format(setup, "%s\n", bundle.password)) ||
        !setup_plan_exact(setup, setup_dir_path(setup, "ca.pem"), 0644, bundle.ca) ||
        !setup_plan_exact(setup, setup_bundle_path(setup, NULL), 0600, setup_encode_bundle(setup, &bundle)))
        return -EINVAL;
    for (const char **entry = entries; *entry; entry++) {
        bundle.server = *entry;
        bundle.shards = setup_list_has(bundle.servers, *entry) ? NULL : setup_find_shard(setup, *entry);
        const char *config;
        if (setup_fetch(setup, *entry, "node.pem", &bundle.identity) != 0 ||
            setup_fetch(setup, *entry, "kvcored.conf", &config) != 0)
            return errmsg_set(&setup->errmsg, -EIO, "%s; if that server is lost, first run `kv member remove %s` on %s",
                              setup->errmsg.text, *entry, setup->from);
        /* The store reports its members in another order, and a shard forms again only if all lists are equal. */
        const char *members = setup_find_setting(setup, config, "members");
        if (*members && strcmp(members, setup_find_shard(setup, *entry)) != 0)
            setup_allow_replacing(setup, members);
        bundle.replaces = store->replaces;
        if (!setup_plan_exact(setup, setup_bundle_path(setup, *entry), 0600, setup_encode_bundle(setup, &bundle)))
            return -EINVAL;
    }
    if (!setup_plan_exact(setup, setup_dir_path(setup, "store.json"), 0600, setup_encode_bundle(setup, store)) ||
        setup_commit(setup) < 0)
        return -EINVAL;
    setup_report(setup,
                 "A new CA locks out each team whose file is missing. %s, run `kv user remove NAME` on a server and "
                 "`kv setup team NAME` here for each team, and install the new file on its hosts.",
                 store->rotation ? "After the rotation" : "Before the rotation");
    setup_report(setup, "No server has the CA's key. Next, replace the CA: kv setup rotate --ca%s",
                 setup_dir_option(setup));
    setup_report(setup, "Add --days there if the certificates should not last %d days.", SETUP_DAYS_MAX);
    if (store->rotation)
        setup_report(setup, "That continues an unfinished rotation. Afterwards, rotate again to get a new password.");
    return 0;
}
