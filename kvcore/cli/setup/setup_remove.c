/* kv setup remove: takes servers out of the store and the setup directory, and resets their hosts. */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/tls/authority.h"

#include <unistd.h>

static const char *list_without(struct setup *setup, const char *list, const char *entry)
{
    const char *padded = setup_format(setup, ",%s,", list), *at = strstr(padded, setup_format(setup, ",%s,", entry));
    const char *rest = setup_format(setup, "%.*s%s", (int)(at - padded), padded, at + strlen(entry) + 1);
    return setup_format(setup, "%.*s", rest[1] ? (int)strlen(rest) - 2 : 0, rest + 1);
}

/* Finds a server of `list` that reaches the store. Exit status 1 of `kv member remove` there means "not a member",
 * and cannot come from sudo. */
static const char *find_working_server(struct setup *setup, const char *list)
{
    const char *entries[MEMBERS_MAX + 1], *output;
    if (setup_split_servers(setup, list, entries) < 0)
        return NULL;
    for (const char **entry = entries; *entry; entry++)
        if (setup_run_on(setup, *entry, SETUP_STORE_KV " cluster status", NULL, &output) == 0)
            return *entry;
    setup_fail_on_host(setup);
    return NULL;
}

/* The name may be a typo, or belong to another store by now, so only a host with this store's CA is reset. */
static int reset_server(struct setup *setup, const char *entry)
{
    const char *installed_ca = "";
    const struct setup_file *ca = setup_plan(setup, setup_dir_path(setup, "ca.pem"), 0644);
    setup->file_count = 0;
    const char *command = setup_format(setup, "kv setup reset --server%s", setup->delete_data ? " --delete-data" : "");
    const char *print_ca = "sh -c 'test ! -e " SETUP_CA_FILE " || cat " SETUP_CA_FILE "'";
    /* Unlike touch, install follows no link that the service has put there. */
    const char *record_removal =
        "sh -c 'test ! -e " SETUP_DATA_DIR "/node.conf || install -T -m 644 /dev/null " SETUP_REMOVED_FILE "'";
    int status = ca ? setup_run_on(setup, entry, print_ca, NULL, &installed_ca) : -EINVAL;
    if (status != 0 && status != SETUP_SSH_FAILED)
        return setup_fail_on_host(setup);
    if (status == SETUP_SSH_FAILED)
        setup_report(setup, "%s is unreachable. If it returns, run `%s` there.%s", entry, command,
                     setup->delete_data ? "" : " It can rejoin only if you add --delete-data.");
    else if (!ca->text || !authority_has_signed(installed_ca, ca->text))
        setup_report(setup, "%s was not reset, because it does not have this store's CA.", entry);
    else if (setup_run_on(setup, entry, record_removal, NULL, NULL) != 0 ||
             setup_run_on(setup, entry, command, NULL, NULL) != 0)
        return setup_fail_on_host(setup);
    return 0;
}

static const char *format_removal(struct setup *setup, const char *entry)
{
    return setup_format(setup, "removed %s", setup_parse_server(entry).host);
}

/* store.json changes last, so that a repeated command repeats every step on the hosts. */
static int remove_server(struct setup *setup, const char *entry, const char *working)
{
    int status =
        setup_run_on(setup, working, setup_format(setup, SETUP_STORE_KV " member remove '%s'", entry), NULL, NULL);
    if (status != EXIT_OK && status != EXIT_NO)
        return setup_fail_on_host(setup);
    if (reset_server(setup, entry) < 0)
        return -EIO;
    const char *shard = setup_find_shard(setup, entry), *path = setup_bundle_path(setup, entry);
    if (unlink(path) == 0)
        setup_report(setup, "removed %s", path);
    else if (errno != ENOENT)
        return setup_fail_errno(setup, "remove", path);
    setup_replace_shard(setup, shard, list_without(setup, shard, entry));
    setup_allow_replacing(setup, format_removal(setup, entry));
    return setup_write_directory(setup, false);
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
        if (strchr(remaining, ','))
            continue;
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

int setup_remove(struct setup *setup)
{
    const char *names[MEMBERS_MAX + 1], *entries[MEMBERS_MAX], *working = NULL;
    int count = 0;
    if (setup_open_directory(setup, false) < 0 || setup_split_servers(setup, setup->operand, names) < 0)
        return -EINVAL;
    const char *remaining = setup->bundle.servers;
    for (const char **name = names; *name; name++) {
        const char *entry = setup_find_server(setup, *name);
        if (entry)
            entries[count++] = entry;
        else if (setup_may_replace(setup, format_removal(setup, *name)))
            setup_report(setup, "%s was removed earlier, and is left as it is.", *name);
        else
            return setup_fail_unknown_server(setup, *name);
        if (entry && setup_list_has(remaining, entry))
            remaining = list_without(setup, remaining, entry);
    }
    if (!strchr(remaining, ','))
        return errmsg_set(&setup->errmsg, -EINVAL,
                          "fewer than two servers would remain in the first shard; add the new servers first, or "
                          "uninstall the store with `kv setup reset`");
    if ((count && !(working = find_working_server(setup, remaining))) ||
        check_further_shards(setup, entries, count, working) < 0)
        return -EIO;
    for (int i = 0; i < count; i++)
        if (remove_server(setup, entries[i], working) < 0)
            return -EIO;
    if (!count && setup_write_directory(setup, false) < 0) /* an interrupted command may have written only store.json */
        return -EINVAL;
    setup_report(setup,
                 "A removed host has known the password. If you no longer trust it, run `kv setup rotate --ca`.");
    return 0;
}
