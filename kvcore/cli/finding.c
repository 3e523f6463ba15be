#include "kvcore/cli/finding.h"

#include "kvcore/cli/secure.h"
#include "kvcore/topology/password.h"

#include <stdlib.h>

static int find_tls(struct tool *tool, struct given *given)
{
    struct address *address = &tool->address;
    struct errmsg errmsg;
    bool is_asked = given->wants_tls || given->tls.first_set;
    if (is_asked && address->kind != ADDRESS_TCP) {
        tool_complain(tool, "--%s: %s is a Unix socket, and has no TLS",
                      given->wants_tls ? "tls" : given->tls.first_set, address->text);
        return EXIT_USAGE;
    }
    if (is_asked)
        address_make_secure(address);
    if (!address->is_secure)
        return EXIT_OK;
    if (tls_settings_from_environment(&given->tls, &errmsg) == 0 && tls_settings_check(&given->tls, true, &errmsg) == 0)
        return secure_begin(tool, &given->tls);
    tool_complain(tool, "%s", errmsg.text);
    return EXIT_USAGE;
}

static int find_password(struct tool *tool, const char *file)
{
    struct login *login = &tool->address.login;
    const char *from_environment = getenv("KV_PASSWORD");
    struct errmsg errmsg;
    if (login->password[0] || (!file && !from_environment))
        return EXIT_OK;
    if (file ? password_read(file, login->password, sizeof login->password, &errmsg) == 0
             : address_set_password(&tool->address, from_environment) == 0)
        return EXIT_OK;
    if (file)
        tool_complain(tool, "%s", errmsg.text);
    else
        tool_complain(tool, "$KV_PASSWORD is longer than %zu bytes", sizeof login->password - 1);
    return EXIT_FAILED;
}

/* An address with a password says all: kv://:PASSWORD@HOST is no user's, whatever the environment holds. */
static int find_user(struct tool *tool, const char *user)
{
    if (user && !user[0]) {
        tool_complain(tool, "--user names nobody: it is empty");
        return EXIT_USAGE;
    }
    if (!user && !tool->address.login.password[0])
        user = getenv("KV_USER");
    if (!user || address_set_user(&tool->address, user) == 0)
        return EXIT_OK;
    tool_complain(tool, "the user's name is longer than %d bytes", USER_NAME_BYTES - 1);
    return EXIT_USAGE;
}

/* TLS comes before the password, whose file may be a pipe: the program that `kv` becomes reads it. */
int finding_store(struct tool *tool, struct given *given)
{
    const char *store = given->store ? given->store : getenv("KV_STORE");
    const char *source = given->store ? "-s" : store ? "$KV_STORE" : TOOL_SOURCE_DEFAULT;
    int exit_code = tool_locate(tool, store ? store : DEFAULT_STORE, source);
    if (exit_code == EXIT_OK)
        exit_code = find_tls(tool, given);
    if (exit_code == EXIT_OK)
        exit_code = find_user(tool, given->user);
    return exit_code ? exit_code : find_password(tool, given->password_file);
}
