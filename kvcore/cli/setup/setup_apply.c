/* kv setup apply: installs the servers' bundles through ssh. */
#include "kvcore/cli/setup/setup_internal.h"

int setup_select_servers(struct setup *setup, const char *operand, const char *ret_entries[MEMBERS_MAX + 1])
{
    if (!operand)
        return setup_split_all_servers(setup, &setup->bundle, ret_entries);
    int rc = setup_split_servers(setup, operand, ret_entries);
    for (const char **entry = ret_entries; rc == 0 && *entry; entry++) {
        const char *name = *entry;
        if (!(*entry = setup_find_server(setup, name)))
            return setup_fail_unknown_server(setup, name);
    }
    return rc;
}

int setup_install_servers(struct setup *setup, const char *const *entries)
{
    const char *command = setup_format(setup, "kv setup server%s%s", setup->no_start ? " --no-start" : "",
                                       setup->skip_host_check ? " --skip-host-check" : "");
    for (; *entries; entries++)
        if (setup_run_on(setup, *entries, command, setup_bundle_path(setup, *entries), NULL) != 0)
            return setup_fail_on_host(setup);
    return 0;
}

/* A single server that has been given further servers makes them its replicas when it is installed. It therefore comes
 * after them, also if the command does not name it. */
static void put_single_server_last(struct setup *setup, const char *entries[MEMBERS_MAX + 1])
{
    const char *single = setup_find_single_server(setup);
    int count = 0;
    if (!single)
        return;
    for (const char **entry = entries; *entry; entry++)
        if (strcmp(*entry, single) != 0)
            entries[count++] = *entry;
    entries[count++] = single;
    entries[count] = NULL;
}

/* Release 0.4.0 installs such a bundle without an error, and remains a single server. */
static int check_growth(struct setup *setup)
{
    const char *single = setup_find_single_server(setup);
    if (!single || !strchr(setup->bundle.servers, ','))
        return 0;
    struct probed_server server = setup_probe_server(setup, single, "");
    if (server.has_members)
        return 0;
    if (server.failure) {
        errmsg_set(&setup->errmsg, -EIO, "%s", server.failure);
        return setup_fail_on_host(setup);
    }
    return errmsg_set(&setup->errmsg, -ENOTSUP,
                      "%s is still a single server, because its release cannot add replicas. Upgrade kvfs there, and "
                      "repeat this command",
                      single);
}

static int await_ready(struct setup *setup, const char *entry)
{
    if (setup_run_on(setup, entry, setup_node_kv(setup, entry, "ready --wait 1m"), NULL, NULL) == 0)
        return 0;
    return errmsg_set(
        &setup->errmsg, -EIO,
        "%s is installed, but not ready. If it is still copying or loading the data, repeat this command. "
        "Otherwise correct the reason above; `kv setup apply` without hosts gives all members the same "
        "list, and detects an outdated directory",
        entry);
}

/* A new store forms only when all its servers run, so the wait comes last. A further shard is not ready before
 * `kv cluster add`. */
int setup_apply(struct setup *setup)
{
    const char *entries[MEMBERS_MAX + 1];
    if (setup_open_directory(setup, false) < 0 || setup_select_servers(setup, setup->operand, entries) < 0)
        return -EIO;
    if (setup_check_revision(setup, "") < 0 || setup_record_revision(setup) < 0)
        return -EIO;
    put_single_server_last(setup, entries);
    if (setup_install_servers(setup, entries) < 0 || check_growth(setup) < 0)
        return -EIO;
    for (const char **entry = entries; *entry && !setup->no_start; entry++)
        if (setup_list_has(setup->bundle.servers, *entry) && await_ready(setup, *entry) < 0)
            return -EIO;
    return 0;
}
