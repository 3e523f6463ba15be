#include "kvcore/http/settings.h"

#include "kvcore/auth/auth_config.h"
#include "kvcore/topology/daemon_settings.h"

#include <errno.h>
#include <string.h>

enum { NO_PORT = -1 };

/* There is no default port, because the programs on one host would compete for it. */
static int parse_listen(const struct setting_input *input, struct errmsg *errmsg)
{
    struct address address;
    const char *text = input->text;
    if (!text[0] || strchr(text, '/') || address_parse_with_port(text, NO_PORT, &address, errmsg) < 0 ||
        address.port == NO_PORT)
        return errmsg_set(errmsg, -EINVAL, "%s takes HOST:PORT, such as 127.0.0.1:9400, not '%s'", input->setting->name,
                          address_without_login(text));
    *(struct address *)input->field = address;
    return 0;
}

static const struct setting rows[] = {
    {"http", SETTING_CUSTOM, SETTING_LIST(struct http_settings, listen, listen_count), .parse = parse_listen,
     .format = daemon_settings_format_listen, .placeholder = "HOST:PORT", .flags = SETTING_SAVABLE,
     .help = "serve metrics, probes and a status page over HTTP; may be repeated"},
    {0},
};

const struct setting_table http_settings_table = {.rows = rows};

int http_settings_check(const struct http_settings *settings, const struct auth_config *auth, struct errmsg *errmsg)
{
    const struct address *exposed = auth_config_find_exposed(auth, settings->listen, settings->listen_count);
    if (!exposed)
        return 0;
    return errmsg_set(errmsg, -EACCES,
                      "refuses to serve HTTP on %s:%d without a password: anyone who can reach that address could see "
                      "key names and clients; set password-file, require client certificates, or use 127.0.0.1",
                      exposed->host, exposed->port);
}
