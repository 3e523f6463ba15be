/* kv setup apply, remove, rotate and init --from: run commands on the servers through ssh, one server at a time.
 *
 * A rotation records its stage in store.json before it changes any host, so a repeated command continues there. No
 * host sends a password or presents a certificate before all others accept it:
 *
 *   stage                        servers send   clients' file   servers accept
 *   ROTATION_ACCEPT    rotate    old            old             both
 *   ROTATION_CLIENTS             old            new             both             the operator updates the clients
 *   ROTATION_SWITCH    --finish  new            new             both
 *   ROTATION_WITHDRAW            new            new             new
 *
 * The remote shell interprets each command. Commands therefore contain only constants, numbers, and entries from
 * setup_split_servers, which have no quote.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/base/check.h"
#include "kvcore/status/row.h"
#include "kvcore/tls/authority.h"

#include <fcntl.h>
#include <spawn.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

/* A personal client.conf of root may name another store. */
#define STORE_KV "env KV_CONFIG=" SETUP_CLIENT_FILE " kv"

enum { SSH_FAILED = 255 }; /* the exit status of ssh itself */

/* --- ssh --- */

static int spawn_ssh(struct setup *setup, const char *const *argv, int input, int output)
{
    posix_spawn_file_actions_t actions;
    pid_t pid;
    int status;
    CHECK(posix_spawn_file_actions_init(&actions) == 0);
    CHECK(posix_spawn_file_actions_adddup2(&actions, input, STDIN_FILENO) == 0);
    CHECK(posix_spawn_file_actions_adddup2(&actions, output, STDOUT_FILENO) == 0);
    int error = posix_spawnp(&pid, argv[0], &actions, NULL, (char *const *)argv, environ);
    posix_spawn_file_actions_destroy(&actions);
    if (error)
        return errmsg_set(&setup->errmsg, -error, "cannot run ssh: %s", strerror(error));
    if (TEMP_FAILURE_RETRY(waitpid(pid, &status, 0)) < 0)
        return setup_fail_errno(setup, "wait for", "ssh");
    return WIFEXITED(status) ? WEXITSTATUS(status) : errmsg_set(&setup->errmsg, -EINTR, "ssh was killed");
}

/* Runs a command as root. Returns its exit status, or a negative error; every result but 0 comes with a message.
 * `input_path` may be NULL. Without ret_output, reports the output. */
static int run_on(struct setup *setup, const char *entry, const char *command, const char *input_path,
                  const char **ret_output)
{
    const char *host = setup_format(setup, "%s", setup_parse_server(entry).host), *text = "";
    const char *sudo = strcmp(setup->ssh_user, "root") == 0 ? "" : "sudo -n ";
    const char *argv[] = {"ssh", "-oConnectTimeout=10", setup_format(setup, "%s@%s", setup->ssh_user, host),
                          setup_format(setup, "%s%s", sudo, command), NULL};
    const char *path = input_path ? input_path : "/dev/null";
    int input = open(path, O_RDONLY | O_CLOEXEC);
    if (input < 0)
        return setup_fail_errno(setup, "read", path);
    int output = memfd_create("ssh", MFD_CLOEXEC);
    int status = output < 0 ? setup_fail_errno(setup, "run", "ssh") : spawn_ssh(setup, argv, input, output);
    close(input);
    if (status >= 0 && lseek(output, 0, SEEK_SET) == 0 && setup_read(setup, output, "the output of ssh", &text) < 0)
        status = -EIO;
    if (output >= 0)
        close(output);
    if (ret_output)
        *ret_output = text;
    for (; !ret_output && *text; text += *text == '\n') {
        int len = (int)strcspn(text, "\n");
        setup_report(setup, "%s: %.*s", host, len, text);
        text += len;
    }
    if (status == SSH_FAILED)
        errmsg_set(&setup->errmsg, -EIO, "ssh cannot reach %s", argv[2]);
    else if (status > 0)
        errmsg_set(&setup->errmsg, -EIO, "`%s` failed on %s", argv[3], host);
    return status;
}

static int fail_on_host(struct setup *setup)
{
    errmsg_append(&setup->errmsg, "; correct that, and repeat this command");
    return -EIO;
}

static int fetch(struct setup *setup, const char *entry, const char *name, const char **ret_text)
{
    return run_on(setup, entry, setup_format(setup, "cat " SETUP_CONFIG_DIR "/%s", name), NULL, ret_text);
}

static bool has_expired(struct setup *setup, const char *entry)
{
    const char *ca, *identity;
    struct errmsg errmsg;
    return fetch(setup, entry, "ca.pem", &ca) == 0 && fetch(setup, entry, "node.pem", &identity) == 0 &&
           authority_check(ca, identity, &errmsg) == -EKEYEXPIRED;
}

/* Takes the shards from the cluster's status, because the lists in a server's files may be outdated. Leaves `store`
 * unchanged if an expired certificate prevents that. */
static int fetch_shards(struct setup *setup, const char *entry, struct bundle *store)
{
    const char *text, *suffix = setup_format(setup, ":%d", KV_PORT_DEFAULT);
    if (run_on(setup, entry, STORE_KV " cluster status --json", NULL, &text) != 0) {
        if (!has_expired(setup, entry))
            return -EIO;
        setup_report(setup,
                     "The certificate of %s has expired, so the store cannot list its members. Check that %s has a "
                     "file for every server.",
                     entry, setup->dir);
        return 0;
    }
    json_t *status = json_loads(text, 0, NULL);
    const json_t *shards = json_object_get(status, "shards");
    store->servers = "";
    for (size_t i = 0; i < json_array_size(shards); i++) {
        const json_t *members = json_object_get(json_array_get(shards, i), "members");
        const char *list = "";
        for (size_t j = 0; j < json_array_size(members); j++) {
            const char *address = row_text(json_array_get(members, j), "address"), *port = strrchr(address, ':');
            size_t len = port && strcmp(port, suffix) == 0 ? (size_t)(port - address) : strlen(address);
            list = setup_format(setup, "%s%s%.*s", list, j ? "," : "", (int)len, address);
        }
        if (i == 0)
            store->servers = list;
        else
            store->shards = store->shards ? setup_format(setup, "%s %s", store->shards, list) : list;
    }
    json_decref(status);
    return 0;
}

/* --- apply --- */

/* Finds the servers that the operand names, or else all. */
static int select_servers(struct setup *setup, const char *operand, const char *ret_entries[MEMBERS_MAX + 1])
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

static int install_servers(struct setup *setup, const char *const *entries)
{
    const char *command = setup_format(setup, "kv setup server%s%s", setup->no_start ? " --no-start" : "",
                                       setup->skip_host_check ? " --skip-host-check" : "");
    for (; *entries; entries++)
        if (run_on(setup, *entries, command, setup_bundle_path(setup, *entries), NULL) != 0)
            return fail_on_host(setup);
    return 0;
}

/* A new store forms only when all its servers run, so the wait comes last. A further shard is not ready before
 * `kv cluster add`. */
int setup_apply(struct setup *setup)
{
    const char *entries[MEMBERS_MAX + 1];
    if (setup_open_directory(setup, false) < 0 || select_servers(setup, setup->operand, entries) < 0 ||
        install_servers(setup, entries) < 0)
        return -EIO;
    for (const char **entry = entries; *entry && !setup->no_start; entry++) {
        const char *command = setup_format(setup,
                                           "kv -s kvs://127.0.0.1:%d --password-file " SETUP_PASSWORD_FILE
                                           " --tls-ca-cert-file " SETUP_CA_FILE " ready --wait 1m",
                                           setup_parse_server(*entry).port);
        if (setup_list_has(setup->bundle.servers, *entry) && run_on(setup, *entry, command, NULL, NULL) != 0)
            return errmsg_set(
                &setup->errmsg, -EIO,
                "%s is installed, but not ready. If it is still copying or loading the data, repeat this command. "
                "Otherwise correct the reason above; `kv setup apply` without hosts gives all members the same list",
                *entry);
    }
    return 0;
}

/* --- remove --- */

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
        if (run_on(setup, *entry, STORE_KV " cluster status", NULL, &output) == 0)
            return *entry;
    fail_on_host(setup);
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
    int status = ca ? run_on(setup, entry, print_ca, NULL, &installed_ca) : -EINVAL;
    if (status != 0 && status != SSH_FAILED)
        return fail_on_host(setup);
    if (status == SSH_FAILED)
        setup_report(setup, "%s is unreachable. If it returns, run `%s` there.%s", entry, command,
                     setup->delete_data ? "" : " It can rejoin only if you add --delete-data.");
    else if (!ca->text || !authority_has_signed(installed_ca, ca->text))
        setup_report(setup, "%s was not reset, because it does not have this store's CA.", entry);
    else if (run_on(setup, entry, record_removal, NULL, NULL) != 0 || run_on(setup, entry, command, NULL, NULL) != 0)
        return fail_on_host(setup);
    return 0;
}

static const char *format_removal(struct setup *setup, const char *entry)
{
    return setup_format(setup, "removed %s", setup_parse_server(entry).host);
}

/* store.json changes last, so that a repeated command repeats every step on the hosts. */
static int remove_server(struct setup *setup, const char *entry, const char *working)
{
    int status = run_on(setup, working, setup_format(setup, STORE_KV " member remove '%s'", entry), NULL, NULL);
    if (status != EXIT_OK && status != EXIT_NO)
        return fail_on_host(setup);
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
        if (fetch_shards(setup, working, &live) < 0 || setup_split_all_servers(setup, &live, members) < 0)
            return fail_on_host(setup);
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

/* --- rotate --- */

/* A stage cannot be undone, and would lock out a member that the directory does not list. An interrupted stage has
 * passed this check already. */
static int check_servers(struct setup *setup)
{
    const char *entries[MEMBERS_MAX + 1];
    struct bundle live = {.servers = setup->bundle.servers};
    if (setup->bundle.rotation != ROTATION_NONE && setup->bundle.rotation != ROTATION_CLIENTS)
        return 0;
    if (select_servers(setup, NULL, entries) < 0)
        return -EINVAL;
    for (const char **entry = entries; *entry; entry++) {
        int status = run_on(setup, *entry, "test -d /run/systemd/system", NULL, NULL);
        if (status == 0)
            continue;
        errmsg_append(&setup->errmsg, ", so nothing was changed. ");
        if (status == SSH_FAILED)
            errmsg_append(&setup->errmsg, "Start that host, or remove it with `kv setup remove%s %s`. ",
                          setup_dir_option(setup), *entry);
        errmsg_append(&setup->errmsg, "A rotation needs ssh and systemd on every server; without them, see "
                                      "\"Changing the password\" in docs/advanced/tls.md");
        return -EIO;
    }
    if ((entries[1] && fetch_shards(setup, entries[0], &live) < 0) ||
        setup_split_all_servers(setup, &live, entries) < 0)
        return fail_on_host(setup);
    for (const char **entry = entries; *entry; entry++)
        if (!setup_find_server(setup, *entry))
            return errmsg_set(&setup->errmsg, -ESTALE,
                              "the store's member %s is missing from %s, so nothing was changed. Use the current setup "
                              "directory, or create one with `kv setup init --from`",
                              *entry, setup->dir);
    return 0;
}

static int enter_stage(struct setup *setup, enum rotation stage)
{
    const char *entries[MEMBERS_MAX + 1];
    setup->bundle.rotation = stage;
    if (setup_write_directory(setup, false) < 0 || select_servers(setup, NULL, entries) < 0)
        return -EINVAL;
    return stage == ROTATION_NONE || stage == ROTATION_CLIENTS ? 0 : install_servers(setup, entries);
}

static int finish_rotation(struct setup *setup)
{
    struct bundle *store = &setup->bundle;
    if (store->rotation == ROTATION_ACCEPT)
        return errmsg_set(&setup->errmsg, -EBUSY,
                          "some servers do not accept the new password yet; repeat `kv setup rotate` first");
    if (store->rotation == ROTATION_NONE) {
        setup_report(setup, "No rotation is in progress.");
        return 0;
    }
    if (check_servers(setup) < 0 || (store->rotation != ROTATION_WITHDRAW && enter_stage(setup, ROTATION_SWITCH) < 0) ||
        enter_stage(setup, ROTATION_WITHDRAW) < 0)
        return -EIO;
    bool has_new_ca = store->identity;
    store->second_password = store->identity = NULL;
    store->days = 0;
    if (enter_stage(setup, ROTATION_NONE) < 0)
        return -EIO;
    setup_report(setup, "The servers no longer accept the old password. Open connections stay open.");
    if (has_new_ca)
        setup_report(setup, "A client trusts the old CA until its next `kv setup client`.");
    return 0;
}

int setup_rotate(struct setup *setup)
{
    struct bundle *store = &setup->bundle;
    if (setup_open_directory(setup, false) < 0)
        return -EINVAL;
    /* Most certificates are created by --finish, so the rotation keeps its --days until then. */
    if (setup->days || !store->rotation)
        store->days = setup->days;
    setup->days = store->days;
    if (setup->finishes)
        return finish_rotation(setup);
    if (store->rotation >= ROTATION_SWITCH)
        return errmsg_set(&setup->errmsg, -EBUSY, "a rotation is incomplete; repeat `kv setup rotate --finish` first");
    if (check_servers(setup) < 0)
        return -EIO;
    if (!store->second_password)
        store->second_password = setup_generate_password(setup);
    if (setup->rotates_ca && !store->identity && !(store->identity = setup_generate_ca(setup)))
        return -EINVAL;
    if (enter_stage(setup, ROTATION_ACCEPT) < 0 || enter_stage(setup, ROTATION_CLIENTS) < 0)
        return -EIO;
    setup_report(setup, "The servers accept both passwords. Next, repeat `kv setup client` on every client with %s.",
                 setup_bundle_path(setup, NULL));
    if (setup->team_files)
        setup_report(setup, "Do not give that file to a team's hosts. Install the team's own file there:%s",
                     setup->team_files);
    setup_report(setup, "Then run: kv setup rotate --finish%s%s%s", setup_dir_option(setup),
                 strcmp(setup->ssh_user, "root") == 0 ? "" : setup_format(setup, " --ssh-user %s", setup->ssh_user),
                 setup->skip_host_check ? " --skip-host-check" : "");
    return 0;
}

/* --- init --from --- */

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
    if (fetch(setup, setup->from, "kvcored.conf", &config) != 0 ||
        fetch(setup, setup->from, "client.conf", &client) != 0 ||
        fetch(setup, setup->from, "password", &password) != 0 ||
        fetch(setup, setup->from, "ca.pem", &common->ca) != 0 ||
        (strstr(config, "\n" SETUP_SECOND_SETTING) && fetch(setup, setup->from, "password.second", &second) != 0))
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
    return strstr(config, "\nmembers") ? fetch_shards(setup, setup->from, store) : 0;
}

/* Recreates everything but the CA's key, which no server has. */
int setup_recover(struct setup *setup)
{
    const char *entries[MEMBERS_MAX + 1];
    const struct bundle *store = &setup->bundle;
    struct bundle bundle = {0};
    if (fetch_store(setup, &bundle) < 0)
        return fail_on_host(setup);
    if (select_servers(setup, NULL, entries) < 0 || setup_check_cache(setup, store->cache) < 0 ||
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
        if (fetch(setup, *entry, "node.pem", &bundle.identity) != 0 ||
            fetch(setup, *entry, "kvcored.conf", &config) != 0)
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
