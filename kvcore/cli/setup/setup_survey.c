/* Compares the setup directory with the servers, before a command changes any of them.
 *
 * A backup of the directory, or a colleague's copy, may be older than the store. It would reinstall a removed host, or
 * send it the next password. So each change of the servers' bundles adds a random revision to store.json, and the
 * commands that use ssh write the latest one to SETUP_REVISION_FILE on the servers. A directory is outdated if a server
 * has a revision that it lacks. Rejected: a counter, which two copies can advance to the same number.
 *
 * A directory has no revision before its first change, nor does a server that only release 0.4.0 has changed.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/tls/authority.h"

/* Prints the revision, the number of lines with `members`, and the CA. Fails on a host without a server. */
#define SURVEY_COMMAND                                                                                                 \
    "sh -c 'test -e " SETUP_IDENTITY_FILE " || exit; cd " SETUP_CONFIG_DIR "; "                                        \
    "echo $(cat revision 2>/dev/null); echo $(grep -cs \"^ *members\" kvcored.conf); cat ca.pem'"

/* During a rotation, either side may have the old CA, both, or only the new one. */
static bool shares_ca(const char *a, const char *b) { return authority_has_signed(a, b) || authority_has_signed(b, a); }

bool setup_is_own_ca(struct setup *setup, const char *installed)
{
    const char *ca = setup_read_text(setup, setup_dir_path(setup, "ca.pem"));
    return ca && shares_ca(installed, ca);
}

static const char *next_line(struct setup *setup, const char **text)
{
    const char *line = setup_take(setup, strndup(*text, strcspn(*text, "\n")));
    *text += strlen(line);
    *text += **text == '\n';
    return line;
}

static struct surveyed_server survey_server(struct setup *setup, const char *entry, const char *ca)
{
    const char *output = "";
    int status = setup_run_on(setup, entry, SURVEY_COMMAND, NULL, &output);
    struct surveyed_server server = {.entry = entry, .is_installed = status == 0};
    server.revision = next_line(setup, &output);
    server.has_members = strcmp(next_line(setup, &output), "0") != 0;
    server.is_ours = server.is_installed && shares_ca(output, ca);
    return server;
}

int setup_survey(struct setup *setup, const char *ca)
{
    const char *entries[MEMBERS_MAX + 1];
    if (setup_split_all_servers(setup, &setup->bundle, entries) < 0)
        return -EINVAL;
    setup->surveyed_count = 0;
    for (const char **entry = entries; *entry; entry++)
        setup->surveyed[setup->surveyed_count++] = survey_server(setup, *entry, ca);
    return 0;
}

const char *setup_find_single_server(const struct setup *setup)
{
    const struct surveyed_server *first = &setup->surveyed[0];
    return first->is_ours && !first->has_members ? first->entry : NULL;
}

const struct surveyed_server *setup_find_newer_server(const struct setup *setup)
{
    const char *known = setup->bundle.revisions ? setup->bundle.revisions : "";
    for (int i = 0; i < setup->surveyed_count; i++) {
        const struct surveyed_server *server = &setup->surveyed[i];
        if (server->is_ours && *server->revision && !setup_list_has(known, server->revision))
            return server;
    }
    return NULL;
}

int setup_check_revision(struct setup *setup)
{
    const char *ca = setup_read_text(setup, setup_dir_path(setup, "ca.pem"));
    if (!ca || setup_survey(setup, ca) < 0)
        return -EINVAL;
    const struct surveyed_server *newer = setup_find_newer_server(setup);
    if (!newer)
        return 0;
    return errmsg_set(&setup->errmsg, -ESTALE,
                      "%s is outdated, so nothing was changed: %s has a later state, for example from another rotation "
                      "or the removal of a host. Use the current setup directory, or update this one with `kv setup "
                      "init --from %s%s`",
                      setup->dir, newer->entry, newer->entry, setup_dir_option(setup));
}

void setup_add_revision(struct setup *setup, const char *revision)
{
    const char *known = setup->bundle.revisions;
    setup->bundle.revisions = known ? setup_format(setup, "%s,%s", known, revision) : revision;
}

int setup_record_revision(struct setup *setup)
{
    const char *known = setup->bundle.revisions;
    if (!known)
        return 0;
    const char *comma = strrchr(known, ','), *latest = comma ? comma + 1 : known;
    const char *command = setup_format(setup, "sh -c 'echo %s >" SETUP_REVISION_FILE "'", latest);
    for (int i = 0; i < setup->surveyed_count; i++) {
        struct surveyed_server *server = &setup->surveyed[i];
        if (!server->is_ours || strcmp(server->revision, latest) == 0)
            continue;
        if (!setup_find_server(setup, server->entry))
            continue; /* it has just been removed */
        if (setup_run_on(setup, server->entry, command, NULL, NULL) != 0)
            return setup_fail_on_host(setup);
        server->revision = latest;
    }
    return 0;
}
