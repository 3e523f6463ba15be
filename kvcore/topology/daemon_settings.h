/* The rows and parsers (setting.h) that the settings tables of several daemons share. */
#ifndef KV_TOPOLOGY_DAEMON_SETTINGS_H
#define KV_TOPOLOGY_DAEMON_SETTINGS_H

#include "kvcore/base/limits.h"
#include "kvcore/base/log.h"
#include "kvcore/config/setting.h"

/* HOST:PORT, HOST or :PORT to listen on, into a struct address. Uses the row's default_port. */
int daemon_settings_parse_listen(const struct setting_input *input, struct errmsg *errmsg);

/* Sets the message for an address to listen on that consists of digits, and returns -EINVAL. */
int daemon_settings_reject_port(const struct setting_input *input, struct errmsg *errmsg);

/* [kv://]HOST[:PORT] of a node, into a char array of MEMBER_ADDRESS_BYTES. */
int daemon_settings_parse_node(const struct setting_input *input, struct errmsg *errmsg);

/* Reads the password from the file that the value names, into a char array. */
int daemon_settings_read_password(const struct setting_input *input, struct errmsg *errmsg);

/* Formats a struct address as HOST:PORT. */
int daemon_settings_format_listen(const void *field, struct buf *out);

/* The type and flags of a row that reads a password from a file. */
#define DAEMON_SETTING_PASSWORD_FILE                                                                                   \
    SETTING_CUSTOM, .format = setting_format_string, .placeholder = "FILE",                                            \
                    .flags = SETTING_READS_FILE | SETTING_LIVE | SETTING_SECRET

/* Each is the body of a row, for a struct `type` that has the fields named here. */

#define DAEMON_SETTING_UNIX(type)                                                                                      \
    "unix", SETTING_PATH, SETTING_FIELD(type, unix_path),                                                              \
        .placeholder = "PATH", .help = "listen on a Unix socket; without --listen, no TCP port is opened"

#define DAEMON_SETTING_MAX_CONNECTIONS(type)                                                                           \
    "max-connections", SETTING_NUMBER, SETTING_FIELD(type, connections_max),                                           \
        .min = 1, .max = 1000000, .flags = SETTING_LIVE, .initial = CONNECTIONS_DEFAULT,                               \
        .help = "maximum number of client connections"

#define DAEMON_SETTING_LOG_LEVEL(type)                                                                                 \
    "log-level", SETTING_ENUM, SETTING_FIELD(type, log_level), .choices = log_level_names, .initial = LOG_LEVEL_INFO,  \
                                                               .placeholder = "LEVEL", .flags = SETTING_LIVE,          \
                                                               .help = "what to log"

#endif
