/* kv setup remove: takes servers out of the store and the setup directory, and resets their hosts.
 *
 * With --force, the servers of a store that is lost, or has never formed, leave only the directory. `apply` then starts
 * an empty store with the same credentials on the remaining ones.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include <unistd.h>

static const char *list_without(struct setup *setup, const char *list, const char *entry)
{
    const char *padded = setup_format(setup, ",%s,", list), *at = strstr(padded, setup_format(setup, ",%s,", entry));
    const char *rest = setup_format(setup, "%.*s%s", (int)(at - padded), padded, at + strlen(entry) + 1);
    return setup_format(setup, "%.*s", rest[1] ? (int)strlen(rest) - 2 : 0, rest + 1);
}

/* Returns the first installed server on which a kv command succeeds, or NULL. `list` is NULL for all servers. */
static const char *find_working_server(struct setup *setup, const char *list, const char *arguments)
{
    const char *command = setup_format(setup, SETUP_STORE_KV " %s", arguments), *output;
    errmsg_set(&setup->errmsg, 0, "none of the remaining servers is installed and reachable");
    for (int i = 0; i < setup->probed_count; i++) {
        const struct probed_server *server = &setup->probed[i];
        if (list && !setup_list_has(list, server->entry))
            continue;
        if (server->failure)
            errmsg_set(&setup->errmsg, 0, "%s", server->failure);
        if (!server->is_installed || server->is_foreign)
            continue;
        if (setup_run_on(setup, server->entry, command, NULL, &output) == 0)
            return server->entry;
    }
    return NULL;
}

/* The name may be a typo, or belong to another store by now, so only a host with this store's CA is reset. */
static int reset_server(struct setup *setup, const char *entry)
{
    const char *installed_ca = "";
    const char *command = setup_format(setup, "kv setup reset --server%s", setup->delete_data ? " --delete-data" : "");
    const char *print_ca = "sh -c 'test ! -e " SETUP_CA_FILE " || cat " SETUP_CA_FILE "'";
    /* Unlike touch, install follows no link that the service has put there. */
    const char *record_removal =
        "sh -c 'test ! -e " SETUP_DATA_DIR "/node.conf || install -T -m 644 /dev/null " SETUP_REMOVED_FILE "'";
    int status = setup_run_on(setup, entry, print_ca, NULL, &installed_ca);
    if (status != 0 && status != SETUP_SSH_FAILED)
        return setup_fail_on_host(setup);
    if (status == SETUP_SSH_FAILED)
        setup_report(setup, "%s is unreachable. If it returns, run `%s` there.%s", entry, command,
                     setup->delete_data ? "" : " It can rejoin only if you add --delete-data.");
    else if (!setup_is_own_ca(setup, installed_ca))
        setup_report(setup, "%s was not reset, because it does not have this store's CA.", entry);
    else if (setup_run_on(setup, entry, record_removal, NULL, NULL) != 0 ||
             setup_run_on(setup, entry, command, NULL, NULL) != 0)
        return setup_fail_on_host(setup);
    return 0;
}

/* Exit status 1 of `kv member remove` means "not a member". It cannot come from sudo, which has worked on `working`. */
static int leave_store(struct setup *setup, const char *entry, const char *working)
{
    const char *command = setup_format(setup, SETUP_STORE_KV " member remove '%s'", entry);
    int status = setup_run_on(setup, working, command, NULL, NULL);
    return status == EXIT_OK || status == EXIT_NO ? 0 : setup_fail_on_host(setup);
}

/* `working` is NULL if there is no store to leave. Changes setup->bundle, but does not write it. */
static int remove_server(struct setup *setup, const char *entry, const char *working)
{
    if (working && leave_store(setup, entry, working) < 0)
        return -EIO;
    if (reset_server(setup, entry) < 0)
        return -EIO;
    const char *shard = setup_find_shard(setup, entry), *path = setup_bundle_path(setup, entry);
    if (unlink(path) == 0)
        setup_report(setup, "removed %s", path);
    else if (errno != ENOENT)
        return setup_fail_errno(setup, "remove", path);
    setup_replace_shard(setup, shard, list_without(setup, shard, entry));
    setup_allow_replacing(setup, setup_format_removal(setup, entry));
    return 0;
}

/* store.json changes last, so that a repeated command repeats every step on the hosts. It is written even without
 * entries, because an interrupted command may have written only that file. */
static int remove_servers(struct setup *setup, const char *const *entries, int count, const char *working)
{
    int rc = 0;
    for (int i = 0; rc == 0 && i < count; i++)
        rc = remove_server(setup, entries[i], working);
    const struct errmsg cause = setup->errmsg;
    int saved = setup_write_directory(setup, false);
    if (saved == 0)
        saved = setup_record_revision(setup);
    if (rc < 0)
        setup->errmsg = cause;
    return rc < 0 ? rc : saved;
}

/* The hosts of a further shard may all go once the shard has left the cluster. */
static int check_further_shards(struct setup *setup, const char *const *entries, int count, const char *working)
{
    for (int i = 0; i < count; i++) {
        const char *shard = setup_find_shard(setup, entries[i]), *remaining = shard, *members[MEMBERS_MAX + 1];
        struct bundle live = {.servers = shard};
        for (int j = 0; j < count; j++)
            if (setup_list_has(remaining, entries[j]))
                remaining = list_without(setup, remaining, entries[j]);
        if (strcmp(shard, setup->bundle.servers) == 0)
            continue; /* find_store checks the first shard */
        if (strchr(remaining, ','))
            continue; /* at least two servers remain */
        if (!working && !*remaining)
            continue; /* no store runs, and the whole shard leaves the directory */
        if (!working)
            return errmsg_set(&setup->errmsg, -EINVAL, "only %s would remain in its shard; remove it too", remaining);
        if (setup_fetch_shards(setup, working, &live) < 0 || setup_split_all_servers(setup, &live, members) < 0)
            return setup_fail_on_host(setup);
        for (const char **member = members; *member; member++)
            if (setup_find_server(setup, *member) && strcmp(setup_find_server(setup, *member), entries[i]) == 0)
                return errmsg_set(&setup->errmsg, -EINVAL,
                                  "fewer than two servers would remain in the shard of %s; add the new servers first, "
                                  "or remove the shard with `kv cluster remove`",
                                  shard);
    }
    return 0;
}

static int fail_too_few(struct setup *setup)
{
    return errmsg_set(&setup->errmsg, -EINVAL,
                      "fewer than two servers would remain in the first shard; add the new servers first, or "
                      "uninstall the store with `kv setup reset`");
}

/* A host that is installed with the setting `members` cannot become a single server. */
static bool can_form_store(const struct setup *setup, const char *remaining)
{
    for (int i = 0; i < setup->probed_count; i++)
        if (strcmp(setup->probed[i].entry, remaining) == 0)
            return !setup->probed[i].is_ours || !setup->probed[i].has_members;
    return *remaining;
}

/* A host that remains must be known to be empty, because it would wait for the removed ones forever. */
static int check_new_store(struct setup *setup, const char *remaining, const char *leaving)
{
    if (!can_form_store(setup, remaining))
        return fail_too_few(setup);
    for (int i = 0; i < setup->probed_count; i++) {
        const struct probed_server *server = &setup->probed[i];
        if (setup_list_has(leaving, server->entry))
            continue;
        if (server->failure)
            return errmsg_set(&setup->errmsg, -EIO,
                              "%s, so nothing was changed. Correct that, or remove that host too if it is lost",
                              server->failure);
        if (server->has_shard)
            return errmsg_set(&setup->errmsg, -EEXIST,
                              "%s has data of a store, so nothing was changed. Save it as in \"Recover from a single "
                              "disk\" in docs/operating/recovery.md, and then remove that host too",
                              server->entry);
    }
    return 0;
}

/* Finds the server through which the hosts leave the store. *ret_working is NULL if they belong to no running store. */
static int find_store(struct setup *setup, const char *remaining, const char *leaving, const char **ret_working)
{
    const char *single = setup_find_single_server(setup);
    *ret_working = NULL;
    if (setup->is_forced && !find_working_server(setup, NULL, "ready --wait 5s"))
        return check_new_store(setup, remaining, leaving);
    *ret_working = find_working_server(setup, remaining, "cluster status");
    bool keeps_single = single && setup_list_has(remaining, single);
    if (keeps_single && !*ret_working)
        return 0; /* the single server has not grown yet */
    if (!strchr(remaining, ','))
        return fail_too_few(setup);
    if (*ret_working)
        return 0;
    if (setup->is_forced)
        return errmsg_set(&setup->errmsg, -EBUSY,
                          "the store still runs, so nothing was changed. First let the new servers join it with `kv "
                          "setup apply%s`",
                          setup_dir_option(setup));
    errmsg_append(&setup->errmsg, "; correct that, and repeat this command. If the store is destroyed, or has never "
                                  "formed, add --force");
    return -EIO;
}

static void report_next_steps(struct setup *setup)
{
    setup_report(setup, "Next, run: kv setup apply%s", setup_dir_option(setup));
    if (setup->is_forced)
        setup_report(setup, "To bring back a lost store's data, follow \"Restore onto new hosts\" in "
                            "docs/operating/recovery.md.");
}

int setup_remove(struct setup *setup)
{
    const char *names[MEMBERS_MAX + 1], *entries[MEMBERS_MAX] = {0}, *working = NULL;
    int count = 0;
    if (setup_open_directory(setup, false) < 0 || setup_split_servers(setup, setup->operand, names) < 0)
        return -EINVAL;
    const char *remaining = setup->bundle.servers;
    for (const char **name = names; *name; name++) {
        const char *entry = setup_find_server(setup, *name);
        if (entry)
            entries[count++] = entry;
        else if (setup_may_replace(setup, setup_format_removal(setup, *name)))
            setup_report(setup, "%s was removed earlier, and is left as it is.", *name);
        else
            return setup_fail_unknown_server(setup, *name);
        if (entry && setup_list_has(remaining, entry))
            remaining = list_without(setup, remaining, entry);
    }
    const char *leaving = "";
    for (int i = 0; i < count; i++)
        leaving = setup_format(setup, "%s%s%s", leaving, i ? "," : "", entries[i]);
    if (setup_check_revision(setup, leaving) < 0)
        return -EIO;
    if (count && find_store(setup, remaining, leaving, &working) < 0)
        return -EIO;
    if (check_further_shards(setup, entries, count, working) < 0 || remove_servers(setup, entries, count, working) < 0)
        return -EIO;
    if (count && !working) /* the hosts have left only the directory */
        report_next_steps(setup);
    setup_report(setup,
                 "A removed host has known the password. If you no longer trust it, run `kv setup rotate --ca`.");
    return 0;
}
