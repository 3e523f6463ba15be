/* Compares the setup directory with the servers, before a command changes any of them.
 *
 * A backup of the directory, or a colleague's copy, may be older than the store. It would reinstall a removed host, or
 * send it the next password. So each change of the servers' bundles adds a random line to the file `revisions`, and
 * the commands that use ssh write the latest one to SETUP_REVISION_FILE on the servers. A directory is outdated if a
 * server has a revision that it lacks. Rejected: a counter, which two copies can advance to the same number, and a
 * field of store.json, which release 0.4.0 would drop.
 *
 * A directory has no revision before its first change, nor does a server that only release 0.4.0 has changed.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/tls/authority.h"

#define NO_SERVER     "none"
#define CONFIG_MARKER "kv-setup-config"
/* Prints a line for each fact in setup_probe_server, then the CA, and then kvcored.conf if it exists. */
#define PROBE_COMMAND                                                                                                  \
    "sh -c 'echo $(ls " SETUP_DATA_DIR "/shard.conf 2>/dev/null); "                                                    \
    "test -e " SETUP_IDENTITY_FILE " || exec echo " NO_SERVER "; cd " SETUP_CONFIG_DIR "; "                            \
    "for line in 1 2; do echo $(sed -n ${line}p revision 2>/dev/null); done; "                                         \
    "cat ca.pem && if test -r kvcored.conf; then echo " CONFIG_MARKER "; cat kvcored.conf; fi'"

/* During a rotation, either side may have the old CA, both, or only the new one. */
static bool shares_ca(const char *a, const char *b) { return authority_has_signed(a, b) || authority_has_signed(b, a); }

bool setup_is_own_ca(struct setup *setup, const char *installed)
{
    const char *ca = setup_read_text(setup, setup_dir_path(setup, "ca.pem"));
    return ca && shares_ca(installed, ca);
}

struct probed_server setup_probe_server(struct setup *setup, const char *entry, const char *ca)
{
    const char *output = "";
    struct probed_server server = {.entry = entry, .revision = "", .new_password = ""};
    if (setup_run_on(setup, entry, PROBE_COMMAND, NULL, &output) != 0) {
        server.failure = setup_format(setup, "cannot read %s on %s through ssh", SETUP_CONFIG_DIR, entry);
        return server;
    }
    server.has_shard = *setup_next_line(setup, &output);
    if (strcmp(output, NO_SERVER "\n") == 0)
        return server;
    server.is_installed = true;
    server.revision = setup_next_line(setup, &output);
    server.new_password = setup_next_line(setup, &output);

    /* A server that has lost its kvcored.conf must not be taken for a single server. */
    const char *marker = strstr(output, CONFIG_MARKER "\n");
    server.config = marker ? marker + strlen(CONFIG_MARKER "\n") : NULL;
    server.has_members = !server.config || *setup_find_setting(setup, server.config, "members");

    const char *host_ca = marker ? setup_take(setup, strndup(output, (size_t)(marker - output))) : output;
    server.is_ours = shares_ca(host_ca, ca);
    server.is_foreign = *host_ca && !server.is_ours;
    return server;
}

int setup_probe(struct setup *setup, const char *ca)
{
    const char *entries[MEMBERS_MAX + 1];
    if (setup_split_all_servers(setup, &setup->bundle, entries) < 0)
        return -EINVAL;
    setup->probed_count = 0;
    for (const char **entry = entries; *entry; entry++)
        setup->probed[setup->probed_count++] = setup_probe_server(setup, *entry, ca);
    return 0;
}

const char *setup_find_single_server(const struct setup *setup)
{
    const struct probed_server *first = &setup->probed[0];
    return first->is_ours && !first->has_members ? first->entry : NULL;
}

static const char *revisions_path(struct setup *setup) { return setup_dir_path(setup, "revisions"); }

const struct probed_server *setup_find_newer_server(struct setup *setup)
{
    const char *known = setup_read_text(setup, revisions_path(setup));
    for (int i = 0; i < setup->probed_count; i++) {
        const struct probed_server *server = &setup->probed[i];
        if (server->is_ours && !strstr(known ? known : "", server->revision))
            return server;
    }
    return NULL;
}

static const struct probed_server *find_other_ca(const struct setup *setup, const char *leaving)
{
    for (int i = 0; i < setup->probed_count; i++) {
        const struct probed_server *server = &setup->probed[i];
        if (server->is_foreign && !setup_list_has(leaving, server->entry))
            return server;
    }
    return NULL;
}

int setup_check_revision(struct setup *setup, const char *leaving)
{
    const char *ca = setup_read_text(setup, setup_dir_path(setup, "ca.pem"));
    if (!ca)
        return -EINVAL;
    if (!setup_read_text(setup, revisions_path(setup)))
        return -EINVAL; /* an unreadable file would make the directory seem outdated */
    if (setup_probe(setup, ca) < 0)
        return -EINVAL;
    const struct probed_server *other = find_other_ca(setup, leaving), *newer = setup_find_newer_server(setup);
    if (other)
        return errmsg_set(
            &setup->errmsg, -ESTALE,
            "%s is outdated, or %s belongs to another store, so nothing was changed: their CAs differ. "
            "If it is the same store, use the current setup directory, or create one with `kv setup init "
            "--from %s --dir NEW`. Otherwise run `kv setup reset` on that host, or `kv setup remove` here",
            setup->dir, other->entry, other->entry);
    if (!newer)
        return 0;
    return errmsg_set(&setup->errmsg, -ESTALE,
                      "%s is outdated, so nothing was changed: %s has a later state, for example from another rotation "
                      "or the removal of a host. Use the current setup directory, or update this one with `kv setup "
                      "init --from %s%s`",
                      setup->dir, newer->entry, newer->entry, setup_dir_option(setup));
}

int setup_add_revision(struct setup *setup, const char *revision)
{
    struct setup_file *file = setup_plan(setup, revisions_path(setup), 0600);
    if (!file)
        return -EINVAL;
    file->text = setup_append_line(setup, file->text ? file->text : "", setup_format(setup, "%s\n", revision));
    return setup_commit_last(setup);
}

/* Returns "" if the directory has no revision, and NULL with a message after an error. */
static const char *read_latest_revision(struct setup *setup)
{
    const char *known = setup_read_text(setup, revisions_path(setup)), *latest = "";
    if (!known)
        return NULL;
    while (*known) {
        const char *line = setup_next_line(setup, &known);
        size_t len = strspn(line, "0123456789abcdef"); /* the revision becomes part of a shell command */
        if (len)
            latest = setup_format(setup, "%.*s", (int)len, line);
    }
    return latest;
}

/* A server that accepts two passwords cannot tell `init --from` which is the new one, so the file says that too. */
int setup_record_revision(struct setup *setup)
{
    const char *latest = read_latest_revision(setup), *password = setup->bundle.second_password;
    if (!latest)
        return -EINVAL;
    if (!*latest)
        return 0; /* the directory has never changed */
    const char *fingerprint = password ? setup_fingerprint(setup, password) : "";
    const char *command =
        setup_format(setup, "sh -c '{ echo %s; echo %s; } >" SETUP_REVISION_FILE "'", latest, fingerprint);
    for (int i = 0; i < setup->probed_count; i++) {
        struct probed_server *server = &setup->probed[i];
        bool is_current = strcmp(server->revision, latest) == 0 && strcmp(server->new_password, fingerprint) == 0;
        if (!server->is_ours || is_current)
            continue;
        if (!setup_find_server(setup, server->entry))
            continue; /* it has just been removed */
        if (setup_run_on(setup, server->entry, command, NULL, NULL) != 0)
            return setup_fail_on_host(setup);
        server->revision = latest;
        server->new_password = fingerprint;
    }
    return 0;
}
