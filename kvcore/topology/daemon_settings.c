#include "kvcore/topology/daemon_settings.h"

#include "kvcore/config/credential.h"
#include "kvcore/topology/address.h"
#include "kvcore/topology/member_address.h"
#include "kvcore/topology/password.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

int daemon_settings_reject_port(const struct setting_input *input, struct errmsg *errmsg)
{
    unsigned long given = strtoul(input->text, NULL, 10);
    int port = given <= UINT16_MAX ? (int)given : input->setting->default_port;
    return errmsg_set(
        errmsg, -EINVAL,
        "%s takes HOST:PORT, not only a port: write 127.0.0.1:%d for this host, or 0.0.0.0:%d for all hosts",
        input->setting->name, port, port);
}

int daemon_settings_parse_listen(const struct setting_input *input, struct errmsg *errmsg)
{
    if (!input->text[0])
        return errmsg_set(errmsg, -EINVAL, "%s takes HOST:PORT, but is empty", input->setting->name);
    /* The resolver would read a port as the address 0.0.x.y. It reads 0 as 0.0.0.0, which is valid. */
    if (!input->text[strspn(input->text, "0123456789")] && input->text[strspn(input->text, "0")])
        return daemon_settings_reject_port(input, errmsg);
    return address_parse_with_port(input->text, input->setting->default_port, input->field, errmsg);
}

int daemon_settings_format_listen(const void *field, struct buf *out)
{
    const struct address *address = field;
    return buf_printf(out, strchr(address->host, ':') ? "[%s]:%d" : "%s:%d", address->host, address->port);
}

int daemon_settings_parse_node(const struct setting_input *input, struct errmsg *errmsg)
{
    struct errmsg reason;
    int rc = member_address_parse(input->text, input->field, &reason);
    return rc < 0 ? errmsg_set(errmsg, rc, "%s: %s", input->setting->name, reason.text) : 0;
}

int daemon_settings_read_password(const struct setting_input *input, struct errmsg *errmsg)
{
    char credential[PATH_MAX];
    return password_read(credential_path(input->text, credential), input->field, input->setting->bytes, errmsg);
}
