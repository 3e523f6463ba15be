#include "fsd/options.h"

#include "fsd/help.h"
#include "fsd/host/kernel.h"
#include "fsd/keeper/keeper_process.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/base/string_list.h"
#include "kvcore/client/connect_options.h"
#include "kvcore/os/clock.h"
#include "kvcore/resp/keymap.h"
#include "kvcore/text/size.h"

#include <arpa/inet.h>
#include <fnmatch.h>
#include <limits.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <unistd.h>

/* The timeout for `soft`. The default exceeds the lease duration, because a write may wait that long for an
 * unresponsive mount. */
enum { TIMEO_DEFAULT_S = 15, TIMEO_MAX_S = 86400 };

struct parse {
    struct options *options;
    const struct setting_table *store_table;
    struct given_option **given_tail;
    uint32_t timeo_s;
    char password_file[PATH_MAX];   /* empty if not given */
    char user[USER_NAME_BYTES];     /* empty if not given */
    struct connect_options connect; /* points to the two fields above */
    struct client_config config;
    bool has_rw;
    const char *operands[2];
    int operand_count;
    struct errmsg *errmsg;
};

/* Command-line flags. */
static const struct mount_option flag_table[] = {
    {"-f", OPTION_BOOL, OPTION_FIELD(foreground), .value = true},
    {"-d", OPTION_BOOL, OPTION_FIELD(debug), .value = true},
    {"-h", OPTION_BOOL, OPTION_FIELD(help), .value = true},
    {"--help", OPTION_BOOL, OPTION_FIELD(help), .value = true},
    {"--help=all", OPTION_BOOL, OPTION_FIELD(help), .value = true},
    {"-V", OPTION_BOOL, OPTION_FIELD(version), .value = true},
    {"--version", OPTION_BOOL, OPTION_FIELD(version), .value = true},
    {"--restart", OPTION_BOOL, OPTION_FIELD(restart), .value = true},
    {"--keeper", OPTION_BOOL, OPTION_FIELD(is_keeper), .value = true},
    /* From mount(8): */
    {"-s", OPTION_BOOL, OPTION_FIELD(sloppy), .value = true},
    {.syntax = "-n"},
    {.syntax = "-v"},
    {0},
};
static const struct mount_option namespace_flag = {
    "-N", .warning[ON_ANY] = "kvfs stays in the caller's mount namespace; use nsenter(1)"};
static const struct mount_option unknown_option = {"", .remount = REMOUNT_FIXED};

/* Parses the value after '=' in `option` as a number. Trailing characters are an error. */
static int parse_number(struct parse *parse, const char *option, int base, uint32_t max, uint32_t *ret_number)
{
    const char *text = strchr(option, '=') + 1;
    char *end;
    errno = 0;
    unsigned long number = strtoul(text, &end, base);
    if (text[0] < '0' || text[0] > '9' || *end || errno || number > max)
        return errmsg_set(parse->errmsg, -EINVAL,
                          base == 8 ? "option %s: not an octal number up to %o" : "option %s: not a number up to %u",
                          option, max);
    *ret_number = (uint32_t)number;
    return 0;
}

/* Returns the row for an option that has a value but takes none, or that lacks its value; NULL if there is none. */
static const struct mount_option *find_misused(struct parse *parse, const struct mount_option *rows, const char *option)
{
    char other[64];
    const char *equals = strchrnul(option, '=');
    snprintf(other, sizeof other, "%.*s%s", (int)(equals - option), option, *equals ? "" : "=");
    return option_table_find(rows, parse->store_table, other);
}

static int reject_unknown(struct parse *parse, const struct mount_option *rows, const char *option)
{
    if (find_misused(parse, rows, option))
        return errmsg_set(parse->errmsg, -EINVAL, "option %s: %s; see kvfs --help=all", option,
                          strchr(option, '=') ? "takes no value" : "needs a value");
    if (strncmp(option, "password=", 9) == 0)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "unknown option: password=; other users could see the password, so use password-file=FILE");
    if (strncmp(option, "bucket=", 7) == 0 || strncmp(option, "max-size=", 9) == 0)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "unknown option: %s; only kvcored can have a bucket, so set it there and mount that server",
                          option);
    if (parse->options->selinux_options.len && fnmatch("c[0-9]*", option, 0) == 0)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "unknown option: %s; an SELinux context that contains a comma needs double quotes", option);
    char name[HELP_NAME_BYTES];
    if (help_find_nearest(rows, parse->store_table, option, name))
        return errmsg_set(parse->errmsg, -EINVAL, "unknown option: %s; did you mean %s?", option, name);
    if (help_find_nearest(option_table, parse->store_table, option + strspn(option, "-"), name))
        return errmsg_set(parse->errmsg, -EINVAL, "unknown option: %s; did you mean -o %s?", option, name);
    return errmsg_set(parse->errmsg, -EINVAL, "unknown option: %s; see kvfs --help=all", option);
}

/* For a user mount from fstab, mount(8) itself adds user=NAME with the caller's name, which is ignored. */
static int parse_user(struct parse *parse, const char *name)
{
    const struct passwd *caller = parse->options->from_mount && getuid() != 0 ? getpwuid(getuid()) : NULL;
    if (caller && strcmp(caller->pw_name, name) == 0)
        return 0;
    if ((size_t)snprintf(parse->user, sizeof parse->user, "%s", name) >= sizeof parse->user)
        return errmsg_set(parse->errmsg, -EINVAL, "option user: the name is longer than %zu bytes",
                          sizeof parse->user - 1);
    return 0;
}

/* Makes `path` absolute, since a daemon's working directory is the root. */
static int make_absolute(const char *path, char *ret_path, size_t path_bytes, struct errmsg *errmsg)
{
    char cwd[PATH_MAX] = "";
    if (path[0] != '/' && !getcwd(cwd, sizeof cwd))
        return errmsg_set(errmsg, -EINVAL, "%s: cannot determine the working directory: %s", path, strerror(errno));
    int len = snprintf(ret_path, path_bytes, "%s%s%s", cwd, path[0] == '/' ? "" : "/", path);
    return (size_t)len < path_bytes ? 0 : errmsg_set(errmsg, -EINVAL, "%s: the path is too long", path);
}

/* libfuse splits its options at every comma that no backslash precedes, also within quotes. */
static int parse_context(struct parse *parse, const char *option)
{
    const char *value = strchr(option, '=') + 1;
    bool is_quoted = value[0] == '"';
    size_t len = strcspn(value + is_quoted, "\"\\");
    if (!len || strcmp(value + is_quoted + len, is_quoted ? "\"" : "") != 0)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "option %s: not an SELinux context, such as \"system_u:object_r:container_file_t:s0:c1,c2\"",
                          option);
    int rc = buf_printf(&parse->options->selinux_options, ",");
    for (const char *at = option; rc == 0 && *at; at++)
        rc = buf_printf(&parse->options->selinux_options, "%s%c", *at == ',' ? "\\" : "", *at);
    return rc;
}

/* The store matches a key literally, so the path loses its redundant parts. */
static int parse_notify(struct parse *parse, const char *text)
{
    struct options *options = parse->options;
    char path[1024] = "";
    size_t len = 0, name_len;
    if (!text[0] || strlen(text) >= sizeof path)
        return errmsg_set(parse->errmsg, -EINVAL, "option notify: give a path of 1 to %zu bytes, or / for all keys",
                          sizeof path - 1);
    if (options->notify_count++ == WATCH_PREFIXES_MAX)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "option notify is given more than %d times; give a common parent directory",
                          WATCH_PREFIXES_MAX);
    for (const char *name = text; *name; name += name_len + (name[name_len] == '/')) {
        name_len = strcspn(name, "/");
        if (name_len > NAME_BYTES_MAX || (name_len == 2 && strncmp(name, "..", 2) == 0))
            return errmsg_set(parse->errmsg, -EINVAL, "option notify: a name must not be .. or longer than %d bytes",
                              NAME_BYTES_MAX);
        if (name_len > 1 || (name_len && name[0] != '.'))
            len += (size_t)sprintf(path + len, "%s%.*s", len ? "/" : "", (int)name_len, name);
    }
    return buf_append(&options->notify, path, len + 1);
}

static int parse_at(struct parse *parse, const char *text)
{
    struct options *options = parse->options;
    snprintf(options->at_text, sizeof options->at_text, "%s", text);
    int rc = moment_parse(text, clock_real_ns(clock_system()), &options->at, parse->errmsg);
    return rc < 0 ? errmsg_set(parse->errmsg, rc, "option at=%s: %s", text, parse->errmsg->text) : 0;
}

static int record_option(struct parse *parse, const struct mount_option *row, const char *option, bool is_skipped)
{
    struct given_option *given = calloc(1, sizeof *given + strlen(option) + 1);
    if (!given)
        return -ENOMEM;
    given->row = row;
    given->is_skipped = is_skipped;
    strcpy(given->text, option);
    *parse->given_tail = given;
    parse->given_tail = &given->next;
    return 0;
}

static int parse_value(struct parse *parse, const struct mount_option *row, const char *option)
{
    struct options *options = parse->options;
    void *field = (char *)options + row->offset;
    const char *equals = strchrnul(option, '='), *value = equals + (*equals == '=');
    char name[64];
    snprintf(name, sizeof name, "%.*s", (int)(equals - option), option);
    switch (row->type) {
    case OPTION_IGNORED:
        return 0;
    case OPTION_BOOL:
    case OPTION_FEATURE:
        *(bool *)field = row->type == OPTION_FEATURE || row->value;
        return 0;
    case OPTION_SIZE:
        if (!size_parse(value, field))
            return errmsg_set(parse->errmsg, -EINVAL, "option %s: not a size, such as 64M or 0", option);
        return 0;
    case OPTION_DECIMAL:
    case OPTION_OCTAL:
        *(bool *)((char *)options + row->given_offset) = true;
        return parse_number(parse, option, row->type == OPTION_OCTAL ? 8 : 10, (uint32_t)row->value, field);
    case OPTION_TEXT:
        if ((size_t)snprintf(field, row->bytes, "%s", value) >= row->bytes)
            return errmsg_set(parse->errmsg, -EINVAL, "option %s: longer than %zu bytes", name, row->bytes - 1);
        return 0;
    case OPTION_PATH:
        if (!value[0] && field == options->keeper) /* an empty mountpoint is the working directory */
            return errmsg_set(parse->errmsg, -EINVAL, "option %s: the path is missing", option);
        return make_absolute(value, field, row->bytes, parse->errmsg);
    case OPTION_SET_FLAG:
        options->mount_flags |= row->value;
        options->auto_unmount |= strcmp(option, "auto_unmount") == 0;
        return buf_printf(&options->mount_options, ",%s", option);
    case OPTION_CLEAR_FLAG:
        parse->has_rw |= row->value == MS_RDONLY;
        options->mount_flags &= ~row->value;
        return buf_printf(&options->mount_options, ",%s", option);
    case OPTION_SETTING:
        return settings_set(row->table, field, name, value, parse->errmsg);
    case OPTION_STORE_SETTING: /* main.c parses the value */
        return buf_append(&options->store_options, option, strlen(option) + 1);
    case OPTION_AT:
        return parse_at(parse, value);
    case OPTION_NOTIFY:
        return parse_notify(parse, value);
    case OPTION_CONTEXT:
        return parse_context(parse, option);
    case OPTION_PASSWORD_FILE:
        if (!value[0] || snprintf(parse->password_file, PATH_MAX, "%s", value) >= PATH_MAX)
            return errmsg_set(parse->errmsg, -EINVAL, "option %s: not a path", option);
        return 0;
    case OPTION_TIMEO:
        if (parse_number(parse, option, 10, TIMEO_MAX_S, &parse->timeo_s) < 0 || !parse->timeo_s)
            return errmsg_set(parse->errmsg, -EINVAL, "option %s: not a number of seconds from 1 to %d", option,
                              TIMEO_MAX_S);
        return 0;
    case OPTION_TLS:
        parse->connect.wants_tls = true;
        options->tls.skips_name_check |= row->value;
        return 0;
    case OPTION_USER:
        return parse_user(parse, value);
    }
    return 0;
}

static int parse_option(struct parse *parse, const struct mount_option *rows, const char *option)
{
    const struct mount_option *row = option_table_find(rows, parse->store_table, option);
    if (row)
        return record_option(parse, row, option, false) < 0 ? -ENOMEM : parse_value(parse, row, option);
    if (!parse->options->sloppy)
        return reject_unknown(parse, rows, option);
    row = find_misused(parse, rows, option);
    row = row && row->remount != REMOUNT_ACCEPT ? row : &unknown_option;
    return option[0] == '-' ? 0 : record_option(parse, row, option, true);
}

/* Returns the length of the first option. An SELinux context may contain commas within double quotes, and a time
 * may contain one before a space or a digit, as date(1) prints it. */
static size_t option_length(const struct parse *parse, const char *text)
{
    const struct mount_option *row = option_table_find(option_table, parse->store_table, text);
    const char *value = row && row->type == OPTION_CONTEXT ? strchr(text, '=') + 1 : "";
    const char *rest = value[0] == '"' ? strchrnul(value + 1, '"') : text;
    const char *end = strchrnul(rest, ',');
    if (row && row->type == OPTION_AT && *end && strspn(end + 1, " 0123456789"))
        end = strchrnul(end + 1, ',');
    return (size_t)(end - text);
}

/* Parses the comma-separated argument of -o. */
static int parse_options(struct parse *parse, const char *text)
{
    while (*text) {
        size_t len = option_length(parse, text);
        char *option = strndup(text, len);
        if (!option)
            return -ENOMEM;
        int rc = len ? parse_option(parse, option_table, option) : 0;
        free(option);
        if (rc < 0)
            return rc;
        text += len + (text[len] == ',');
    }
    return 0;
}

static int parse_operand(struct parse *parse, const char *name)
{
    if (parse->operand_count == 2)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "%s: too many arguments; usage: kvfs [STORE] MOUNTPOINT [-o option,...]", name);
    parse->operands[parse->operand_count++] = name;
    return 0;
}

static int parse_arguments(struct parse *parse, int argc, char **argv)
{
    bool only_operands = false;
    for (int i = 1; i < argc; i++) {
        const char *argument = argv[i];
        bool has_value = parse->options->from_mount && (strcmp(argument, "-N") == 0 || strcmp(argument, "-t") == 0);
        int rc = 0;
        if (only_operands || argument[0] != '-' || !argument[1])
            rc = parse_operand(parse, argument);
        else if (strcmp(argument, "--") == 0)
            only_operands = true;
        else if (has_value)
            rc = strcmp(argv[i++], "-N") == 0 ? record_option(parse, &namespace_flag, argument, false) : 0;
        else if (argument[1] != 'o')
            rc = parse_option(parse, flag_table, argument);
        else if (argument[2])
            rc = parse_options(parse, argument + 2);
        else if (i + 1 < argc)
            rc = parse_options(parse, argv[++i]);
        else
            rc = errmsg_set(parse->errmsg, -EINVAL, "option -o requires an argument");
        if (rc < 0)
            return rc;
    }
    return 0;
}

/* Finds the default store: $KV_STORE, as for `kv`, or else the user's data directory according to the XDG Base
 * Directory Specification. */
static int default_store(struct parse *parse, char *ret_path, size_t path_bytes)
{
    const char *store = getenv("KV_STORE"), *data = getenv("XDG_DATA_HOME"), *home = getenv("HOME");
    int len;
    if (store && !store[0])
        return errmsg_set(parse->errmsg, -EINVAL,
                          "$KV_STORE is empty; set it to a directory or an address, or unset it");
    if (store)
        len = snprintf(ret_path, path_bytes, "%s", store);
    else if (data && data[0] == '/')
        len = snprintf(ret_path, path_bytes, "%s/kvfs", data);
    else if (home && home[0] == '/')
        len = snprintf(ret_path, path_bytes, "%s/.local/share/kvfs", home);
    else if (parse->options->successor_fd) /* the mount hides HOME; inherited_restore supplies the directory */
        len = snprintf(ret_path, path_bytes, "/");
    else
        return errmsg_set(
            parse->errmsg, -EINVAL,
            "no store given and neither XDG_DATA_HOME nor HOME is set; specify a directory or an address");
    return (size_t)len < path_bytes ? 0
                                    : errmsg_set(parse->errmsg, -EINVAL, "the path of the default store is too long");
}

/* The daemon reads the file again after it has changed its working directory. Symlinks are not resolved, because a new
 * password often repoints them. */
static void remember_password_file(const char *path, struct options *options)
{
    if (make_absolute(path, options->password_path, sizeof options->password_path, NULL) < 0)
        options->password_path[0] = '\0';
}

/* Without a password and without TLS, user= is taken to be mount(8)'s own option, and is ignored. With an embedded
 * store, a password serves only the HTTP server. */
static int resolve_credentials(struct parse *parse, struct address *store)
{
    struct connect_options *connect = &parse->connect;
    if (connect->password_file && store->kind == ADDRESS_DIRECTORY && !parse->options->http.listen_count)
        return errmsg_set(parse->errmsg, -EINVAL, "option password-file: an embedded store has no password");
    int rc = connect_options_resolve_tls(connect, store, parse->errmsg);
    if (rc == 0)
        rc = connect_options_resolve_user(connect, store, parse->errmsg);
    if (rc == 0 && connect->password_file && !store->login.password[0])
        remember_password_file(connect->password_file, parse->options);
    if (rc == 0 && !parse->options->successor_fd)
        rc = connect_options_resolve_password(connect, store, parse->errmsg);
    if (rc == 0 && store->is_secure && connect->user && !store->login.password[0] && !parse->options->successor_fd)
        rc = errmsg_set(parse->errmsg, -EINVAL, "option user: a user needs a password: set password-file");
    parse->options->tls = connect->tls;
    parse->options->ignores_user = connect->user && !store->login.user[0];
    return rc;
}

const char *options_find_reason(const struct options *options, const char *const reasons[MOUNT_KINDS])
{
    const bool is_kind[MOUNT_KINDS] = {
        [ON_EMBEDDED] = !options->is_redis && options->store.kind == ADDRESS_DIRECTORY,
        [ON_SERVER] = !options->is_redis && options->store.kind != ADDRESS_DIRECTORY,
        [ON_REDIS] = options->is_redis,
        [ON_PAST] = options->at.kind,
        [ON_DIRECTORY] = !options->passed_fd,
        [ON_PASSED_FD] = options->passed_fd,
        [ON_NO_SELINUX] = reasons[ON_NO_SELINUX] && !kernel_has_selinux(),
    };
    for (int kind = 0; kind < MOUNT_KINDS && !options->remount; kind++)
        if (is_kind[kind] && reasons[kind])
            return reasons[kind];
    return reasons[ON_ANY];
}

/* Fails if this kind of mount rejects a given option, unless it is a flag that a later option has cleared. */
static int check_given(const struct options *options, struct errmsg *errmsg)
{
    for (const struct given_option *given = options->given; given; given = given->next) {
        const struct mount_option *row = given->row;
        const char *reason = options_find_reason(options, row->error);
        int len = (int)strcspn(given->text, row->type == OPTION_STORE_SETTING ? "" : "=");
        if (reason && !given->is_skipped && !(row->type == OPTION_SET_FLAG && row->value & ~options->mount_flags))
            return errmsg_set(errmsg, -EINVAL, "option %.*s: %s", len, given->text, reason);
    }
    return 0;
}

static int resolve_redis(struct parse *parse, const char *url)
{
    struct options *options = parse->options;
    if (!resp_separator_is_valid(bytes_of(options->redis.separator)))
        return errmsg_set(parse->errmsg, -EINVAL, "option sep: must not contain %%, which starts an escape in a name");
    int rc = redis_url_parse(url, &options->redis.url, parse->errmsg);
    if (rc == 0)
        rc = redis_url_resolve(&options->redis.url, &parse->connect, parse->errmsg);
    options->tls = parse->connect.tls;
    return rc;
}

/* A server written as for NFS, sshfs or SMB would become a new, private store. */
static int check_new_directory(const struct parse *parse, const char *path)
{
    char first[NAME_MAX + 1];
    struct in_addr ignored;
    snprintf(first, sizeof first, "%.*s", (int)strcspn(path, "/"), path);
    if (parse->options->successor_fd || path[0] == '.' || (path[0] == '/' && path[1] != '/') ||
        access(strchr(first, ':') || !first[0] ? path : first, F_OK) == 0)
        return 0;
    if (strpbrk(first, ":,") || strcmp(first, "localhost") == 0 || inet_pton(AF_INET, first, &ignored) == 1)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "%s: a server is written kv://HOST[:PORT][/DIRECTORY]; for a new data directory of this "
                          "name, put ./ before it",
                          address_without_login(path));
    return 0;
}

/* The directory alone proves nothing: `make install PREFIX=~/.local` also creates ~/.local/share/kvfs. */
bool options_has_store(const char *dir)
{
    char path[PATH_MAX];
    return snprintf(path, sizeof path, "%s/node.conf", dir) < PATH_MAX && access(path, F_OK) == 0;
}

/* After an administrator has installed client.conf, a user's unchanged command must not hide that user's files, or
 * write private ones to a shared store. */
static bool keeps_embedded_default(struct parse *parse)
{
    char dir[PATH_MAX];
    if (getenv("KV_CONFIG") || default_store(parse, dir, sizeof dir) < 0 || !options_has_store(dir))
        return false;
    log_print(STDERR_FILENO, "kvfs: warning: using the existing store %s; to mount %s, name it on the command line\n",
              dir, parse->config.store.text);
    return true;
}

/* A successor does not read the file, which may have changed. It inherits the credentials from the keeper
 * (inherited.h), and a configured default store through the environment. */
static int load_client_config(struct parse *parse)
{
    const char *store = parse->operand_count == 2 ? parse->operands[0] : getenv("KV_STORE");
    int rc = parse->options->successor_fd ? 0 : client_config_load(&parse->config, store, parse->errmsg);
    if (rc < 0 || !parse->config.store.text[0] || (!store && keeps_embedded_default(parse)))
        return rc;
    parse->connect.config = &parse->config;
    return !store && setenv("KV_STORE", parse->config.store.text, true) < 0 ? -ENOMEM : 0;
}

static int resolve_store(struct parse *parse)
{
    struct address *store = &parse->options->store;
    char text[sizeof store->path];
    int rc = load_client_config(parse);
    if (rc == 0 && parse->operand_count != 2)
        rc = default_store(parse, text, sizeof text);
    if (rc < 0)
        return rc;
    const char *name = parse->operand_count == 2 ? parse->operands[0] : text;
    parse->connect.user = parse->user[0] ? parse->user : NULL;
    parse->connect.password_file = parse->password_file[0] ? parse->password_file : NULL;
    parse->connect.user_needs_password = true;
    parse->connect.tls = parse->options->tls;
    parse->options->is_redis = redis_url_has_scheme(name);
    rc = parse->options->is_redis ? 0 : address_parse(name, store, parse->errmsg);
    if (rc == 0)
        rc = check_given(parse->options, parse->errmsg);
    if (rc == 0 && parse->options->is_redis)
        return resolve_redis(parse, name);
    if (rc == 0 && store->kind == ADDRESS_DIRECTORY)
        rc = check_new_directory(parse, store->path);
    /* The kernel unmounts whatever is mounted on a name when a lookup of that name fails. */
    if (rc == 0 && store->kind != ADDRESS_DIRECTORY && parse->options->soft && parse->options->submounts)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "options submounts and soft conflict: the kernel unmounts a submount when a request times "
                          "out; omit one of them");
    if (rc == 0 && parse->options->keeper[0] && parse->options->auto_unmount)
        return errmsg_set(parse->errmsg, -EINVAL,
                          "options keeper and auto_unmount conflict: the keeper holds the mount when kvfs is killed; "
                          "omit one of them");
    if (rc == 0)
        rc = resolve_credentials(parse, store);
    if (rc < 0 || store->kind == ADDRESS_TCP)
        return rc;
    snprintf(text, sizeof text, "%s", store->path);
    rc = make_absolute(text, store->path, sizeof store->path, parse->errmsg);
    if (rc < 0)
        return rc;
    const char *scheme = store->kind == ADDRESS_DIRECTORY ? "" : "kv+unix://";
    int len = snprintf(store->text, sizeof store->text, "%s%s", scheme, store->path);
    return (size_t)len < sizeof store->text
               ? 0
               : errmsg_set(parse->errmsg, -EINVAL, "%s: the path is too long", store->path);
}

/* The mount's source becomes DIR@TIME, so that no program mistakes it for a mount of the current store. */
static int resolve_at(struct parse *parse)
{
    struct options *options = parse->options;
    if (parse->has_rw && !(options->mount_flags & MS_RDONLY) && !options->from_mount) /* mount(8) adds rw by default */
        return errmsg_set(parse->errmsg, -EINVAL, "options at and rw conflict: an earlier state is read-only; use ro");
    size_t len = strlen(options->store.text);
    snprintf(options->store.text + len, sizeof options->store.text - len, "@%s", options->at_text);
    return 0;
}

static int check_notify(const struct options *options, struct errmsg *errmsg)
{
    const char *mountpoint = options->mountpoint + strspn(options->mountpoint, "/");
    size_t len = strlen(mountpoint);
    if (options->from_replica)
        return errmsg_set(
            errmsg, -EINVAL,
            "options notify and replica conflict: a watcher could read older data than its event reports; "
            "use ro instead of replica");
    /* /config is a plausible key on a mount at /config, but /mnt/kv/config on one at /mnt/kv is a mistake. */
    for (const char *path = NULL; (path = string_list_next(buf_bytes(&options->notify), path));) {
        if (strchr(mountpoint, '/') && strncmp(path, mountpoint, len) == 0 && (!path[len] || path[len] == '/'))
            return errmsg_set(errmsg, -EINVAL, "option notify takes a path inside the mount; use notify=%s",
                              path[len] ? path + len + 1 : "/");
    }
    return 0;
}

static bool is_directory(const char *path)
{
    struct stat file;
    return stat(path, &file) == 0 && S_ISDIR(file.st_mode);
}

static void strip_trailing_slashes(char *path)
{
    for (size_t len = strlen(path); len > 1 && path[len - 1] == '/'; len--)
        path[len - 1] = '\0';
}

/* /dev/fd/N names a mounted FUSE device, unless N is the descriptor of a directory. */
static int resolve_mountpoint(struct parse *parse, const char *path)
{
    struct options *options = parse->options;
    char digits[10], rest;
    if (options->remount || sscanf(path, "/dev/fd/%9[0-9]%c", digits, &rest) != 1 || is_directory(path)) {
        int rc = make_absolute(path, options->mountpoint, sizeof options->mountpoint, parse->errmsg);
        if (options->remount) /* with a trailing slash, realpath would wait for the daemon */
            strip_trailing_slashes(options->mountpoint);
        return rc;
    }
    options->passed_fd = atoi(digits);
    if (options->passed_fd <= STDERR_FILENO)
        return errmsg_set(parse->errmsg, -EINVAL, "%s is a standard stream; pass the device as descriptor 3 or higher",
                          path);
    return 0;
}

/* Validates [STORE] MOUNTPOINT. A store address in place of the mount point is an error, whose message omits the
 * address because it may contain a password. */
static int resolve_operands(struct parse *parse)
{
    static const char usage[] = "usage: kvfs [STORE] MOUNTPOINT [-o option,...]";
    const char *mountpoint = parse->operand_count ? parse->operands[parse->operand_count - 1] : NULL;
    if (!mountpoint)
        return errmsg_set(parse->errmsg, -EINVAL, "missing mount point; %s", usage);
    if (parse->operand_count == 2 && !parse->operands[0][0])
        return errmsg_set(parse->errmsg, -EINVAL, "the store's name is empty; %s", usage);
    if (!mountpoint[0])
        return errmsg_set(parse->errmsg, -EINVAL, "the mount point's name is empty; %s", usage);
    if (strstr(mountpoint, "://") && parse->operand_count == 1)
        return errmsg_set(parse->errmsg, -EINVAL, "missing mount point: only a store is given; %s", usage);
    if (strstr(mountpoint, "://"))
        return errmsg_set(parse->errmsg, -EINVAL,
                          "the mount point is the address of a store: the store comes first; %s", usage);
    int rc = resolve_mountpoint(parse, mountpoint);
    if (rc < 0 || parse->options->remount)
        return rc;
    rc = resolve_store(parse);
    if (rc == 0 && parse->options->notify_count)
        rc = check_notify(parse->options, parse->errmsg);
    return rc == 0 && parse->options->at.kind ? resolve_at(parse) : rc;
}

static int resolve_command(struct parse *parse)
{
    struct options *options = parse->options;
    if (parse->operand_count != 1 || !parse->operands[0][0] || options->given->next)
        return errmsg_set(parse->errmsg, -EINVAL, "usage: kvfs %s",
                          options->restart ? "--restart MOUNTPOINT" : "--keeper SOCKET");
    return make_absolute(parse->operands[0], options->restart ? options->mountpoint : options->keeper,
                         sizeof options->keeper, parse->errmsg);
}

int options_parse(int argc, char **argv, bool is_root, const struct setting_table *store_table,
                  struct options *ret_options, struct errmsg *errmsg)
{
    struct options options = {
        .redis.separator = "/", .allow_other = is_root, .mount_flags = MS_NOSUID | MS_NODEV, /* FUSE's default */
    };
    const char *slash = argc ? strrchr(argv[0], '/') : NULL;
    const char *program = slash ? slash + 1 : argc ? argv[0] : "";
    options.from_mount = strncmp(program, "mount.", 6) == 0;
    struct parse parse = {
        .options = &options,
        .store_table = store_table,
        .given_tail = &options.given,
        .timeo_s = TIMEO_DEFAULT_S,
        .errmsg = errmsg,
    };
    for (const struct mount_option *row = option_table; row->syntax; row++)
        if (row->type == OPTION_SIZE)
            memcpy((char *)&options + row->offset, &row->value, sizeof row->value);
    errmsg_set(errmsg, -ENOMEM, "out of memory");
    if (argc > 2 && sscanf(argv[argc - 1], KEEPER_SUCCESSOR_FLAG "%9d", &options.successor_fd) == 1)
        argc--;
    int rc = parse_arguments(&parse, argc, argv);
    if (rc == 0 && !options.help && !options.version)
        rc = options.restart || options.is_keeper ? resolve_command(&parse) : resolve_operands(&parse);
    if (rc == 0 && options.allow_other)
        rc = buf_printf(&options.mount_options, ",allow_other");
    /* Added last, because mount(8) passes rw by default. */
    bool is_read_only = options.from_replica || options.at.kind;
    if (rc == 0 && is_read_only)
        rc = buf_printf(&options.mount_options, ",ro");
    if (rc < 0) {
        options_close(&options);
        return rc;
    }
    options.mount_flags |= is_read_only ? MS_RDONLY : 0;
    options.fake = options.foreground && options.from_mount;
    options.foreground = (options.foreground && !options.fake) || options.debug;
    options.timeo_ms = parse.timeo_s * 1000;
    options.timeout_ms = options.soft ? options.timeo_ms : 0;
    *ret_options = options;
    return 0;
}

unsigned long options_kernel_flags(const struct options *options)
{
    return options->mount_flags & ~(unsigned long)(options->notify_count ? MS_RDONLY : 0);
}

void options_close(struct options *options)
{
    for (struct given_option *given; (given = options->given); free(given))
        options->given = given->next;
    buf_close(&options->mount_options);
    buf_close(&options->selinux_options);
    buf_close(&options->store_options);
    buf_close(&options->notify);
}

static int format_notify(const struct buf *paths, struct buf *text)
{
    int rc = 0;
    for (const char *path = NULL; rc == 0 && (path = string_list_next(buf_bytes(paths), path));)
        rc = buf_printf(text, "%s/%s", path == paths->data ? "notify: " : ",", path);
    return rc == 0 && paths->len ? buf_printf(text, "\n") : rc;
}

/* Appends the option's line of .kvfs/config, if its type has one and its value is not the default. */
static int format_option(const struct options *options, const struct mount_option *row, struct buf *text)
{
    const void *field = (const char *)options + row->offset;
    int len = (int)strcspn(row->syntax, "=");
    if (row->type == OPTION_FEATURE && *(const bool *)field)
        return buf_printf(text, "%s: yes\n", row->syntax);
    if (row->type == OPTION_SIZE && *(const uint64_t *)field != row->value)
        return buf_printf(text, "%.*s: %llu\n", len, row->syntax, (unsigned long long)*(const uint64_t *)field);
    if (row->given_offset && *(const bool *)((const char *)options + row->given_offset))
        return buf_printf(text, row->type == OPTION_OCTAL ? "%.*s: %03o\n" : "%.*s: %u\n", len, row->syntax,
                          *(const uint32_t *)field);
    if (field == options->keeper && options->keeper[0])
        return buf_printf(text, "keeper: %s\n", options->keeper);
    if (row->type == OPTION_NOTIFY)
        return format_notify(&options->notify, text);
    if (row->type == OPTION_TIMEO && options->timeout_ms)
        return buf_printf(text, "timeo: %u\n", options->timeout_ms / 1000);
    if (row->type == OPTION_USER && options->store.login.user[0])
        return buf_printf(text, "user: %s\n", options->store.login.user);
    return row->type == OPTION_AT && options->at.kind ? buf_printf(text, "at: %s\n", options->at_text) : 0;
}

char *options_text(const struct options *options, const char *http_url)
{
    struct buf text = {0};
    int rc = buf_printf(&text, "store: %s\nmountpoint: %s\nserver_away: %s\n", options->store.text, options->mountpoint,
                        options->timeout_ms ? "soft" : "hard");
    for (const struct mount_option *row = option_table; rc == 0 && row->syntax; row++)
        rc = row->table == &http_settings_table && http_url ? buf_printf(&text, "http: %s\n", http_url)
                                                            : format_option(options, row, &text);
    for (size_t at = 0; rc == 0 && at < options->store_options.len;
         at += strlen(options->store_options.data + at) + 1) {
        const char *option = options->store_options.data + at, *value = strchr(option, '=') + 1;
        rc = buf_printf(&text, "%.*s: %s\n", (int)(value - 1 - option), option, value);
    }
    if (rc == 0 && options->passed_fd && options->mount_flags & MS_RDONLY)
        rc = buf_printf(&text, "mount: ro\n");
    if (rc == 0 && options->mount_options.len && !options->passed_fd)
        rc = buf_printf(&text, "mount: %.*s\n", (int)options->mount_options.len - 1, options->mount_options.data + 1);
    if (rc == 0)
        rc = buf_append(&text, "", 1);
    if (rc == 0)
        return text.data;
    buf_close(&text);
    return NULL;
}
