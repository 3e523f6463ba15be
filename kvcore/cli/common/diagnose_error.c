#include "kvcore/cli/common/diagnose_error.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/client/client_config.h"
#include "kvcore/text/quote.h"

#include <glob.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

static bool print_key(FILE *out, const char *before, struct bytes key, const char *after)
{
    fputs(before, out);
    quote_name(out, key.len ? key : bytes_of("/"));
    fputs(after, out);
    return true;
}

/* Reports the first ancestor of `key` that is missing or is not a directory. Returns false if there is none. */
static bool explain_ancestors(struct cli *cli, const char *key, FILE *out)
{
    char *ancestor = strdup(key);
    bool explained = false;
    CHECK(ancestor);
    for (char *slash = ancestor; !explained && (slash = strchr(slash, '/')); slash++) {
        struct kv_attr attr;
        *slash = '\0';
        int rc = cli_stat(cli, ancestor, KV_OPT_FOLLOW, &attr);
        if (rc == -ENOENT)
            explained = print_key(out, "no such directory: ", bytes_of(ancestor), "");
        else if (rc == 0 && !S_ISDIR(attr.mode))
            explained = print_key(out, "", bytes_of(ancestor), " is not a directory");
        else if (rc < 0)
            break;
        *slash = '/';
    }
    free(ancestor);
    return explained;
}

bool diagnose_error_key(struct cli *cli, const char *key, int code, FILE *out)
{
    switch (code) {
    case -EISDIR:
        return print_key(out, "", bytes_of(key), " is a directory");
    case -ENOTDIR:
        return explain_ancestors(cli, key, out) || print_key(out, "", bytes_of(key), " is not a directory");
    case -EINVAL:
        return cli->last_op == KV_OP_READLINK && print_key(out, "", bytes_of(key), " is not a symbolic link");
    default:
        return false;
    }
}

/* --- two keys --- */

/* Reports which of the two keys is missing. A symlink's target need not exist. */
static bool explain_missing(struct cli *cli, const char *from, const char *to, FILE *out)
{
    struct kv_attr attr;
    bool symbolic = cli->last_op == KV_OP_SYMLINK;
    if (symbolic && !*from)
        return fputs("the target of a symbolic link cannot be empty", out) >= 0;
    if (!symbolic && cli_stat(cli, from, 0, &attr) == -ENOENT)
        return print_key(out, "no such key: ", bytes_of(from), "");
    if (explain_ancestors(cli, to, out))
        return true;
    return cli_stat(cli, to, 0, &attr) == -ENOENT && print_key(out, "no such key: ", bytes_of(to), "");
}

static bool explain_not_directory(struct cli *cli, const char *from, const char *to, FILE *out)
{
    if (cli->last_op != KV_OP_SYMLINK && explain_ancestors(cli, from, out))
        return true;
    if (explain_ancestors(cli, to, out))
        return true;
    return print_key(out, "", bytes_of(from), " is a directory") && print_key(out, ", but ", bytes_of(to), " is not");
}

bool diagnose_error_pair(struct cli *cli, const char *from, const char *to, int code, FILE *out)
{
    bool rename = cli->last_op == KV_OP_RENAME, link = cli->last_op == KV_OP_LINK;
    switch (code) {
    case -ENOENT:
        return explain_missing(cli, from, to, out);
    case -ENOTDIR:
        return explain_not_directory(cli, from, to, out);
    case -EISDIR:
        return print_key(out, "", bytes_of(to), " is a directory");
    case -EEXIST:
        return print_key(out, "", bytes_of(to), " already exists");
    case -ENOTEMPTY:
        return print_key(out, "the directory ", bytes_of(to), " is not empty");
    case -EINVAL:
        return rename && fputs("cannot move a directory into itself", out) >= 0;
    case -EBUSY:
        return rename && fputs("cannot move or replace the root", out) >= 0;
    case -EPERM:
        return link && print_key(out, "", bytes_of(from), " is a directory, and directories cannot have hard links");
    default:
        return false;
    }
}

/* --- advice --- */

static const char *advice_for_directory(enum kv_op op)
{
    switch (op) {
    case KV_OP_GET:
    case KV_OP_GETRANGE:
        return "list it with kv ls";
    case KV_OP_INCR:
    case KV_OP_SET:
    case KV_OP_APPEND:
    case KV_OP_SETRANGE:
        return "list it with kv ls; to give it a value as Redis clients do, append /" RESP_VALUE_NAME " to the key";
    case KV_OP_UNLINK:
        return "kv rm -r removes it with its contents";
    case KV_OP_RENAME:
        return "to move a key into a directory, give its full new name";
    default:
        return NULL;
    }
}

const char *diagnose_error_exdev(const struct slot_map *map, enum kv_op op, enum kv_option options, const char *from,
                                 const char *to)
{
    if (slot_map_key_slot(map, bytes_of(from)) == slot_map_key_slot(map, bytes_of(to)))
        return NULL;
    if (op == KV_OP_LINK)
        return "kv ln -s creates a symbolic link, which can point to any shard";
    if (options & KV_OPT_EXCHANGE)
        return "only keys on the same shard can be exchanged; the same {tag} in both keeps them together";
    return "use mv on a mount, which copies and removes; or, for a directory, kv export FROM DIR, kv import DIR TO and "
           "kv rm -r FROM";
}

/* Returns whether kv would have credentials for this address with KV_CONFIG=`path`. */
static bool config_applies(const char *path, struct address address)
{
    struct client_config config = {0};
    struct errmsg errmsg;
    const char *given = getenv("KV_CONFIG");
    char *saved = given ? strdup(given) : NULL;
    CHECK(setenv("KV_CONFIG", path, true) == 0);
    int rc = client_config_load(&config, address.text, &errmsg);
    CHECK((saved ? setenv("KV_CONFIG", saved, true) : unsetenv("KV_CONFIG")) == 0);
    free(saved);
    if (config.store.is_secure && address.kind == ADDRESS_TCP)
        address_make_secure(&address);
    return rc == 0 && client_config_applies(&config, &address);
}

/* `kv setup client --as NAME` keeps the credentials of each further store in /etc/kvfs-NAME. */
static bool explain_further_store(const struct address *address, FILE *out)
{
    glob_t paths = {0};
    bool is_found = false;
    glob("/etc/kvfs-*/client.conf", 0, NULL, &paths);
    for (size_t i = 0; i < paths.gl_pathc; i++) {
        if (!config_applies(paths.gl_pathv[i], *address))
            continue;
        fprintf(out, "kv: this store has its own credentials; use: sudo env KV_CONFIG=%s kv ...\n", paths.gl_pathv[i]);
        is_found = true;
    }
    globfree(&paths);
    return is_found;
}

bool diagnose_error_login(const struct cli *cli, int code, FILE *out)
{
    const struct address *address = &cli->address;
    struct client_config config = {0};
    struct errmsg errmsg;
    if (code != KV_NOAUTH && code != KV_TLS)
        return false;
    if (cli->credentials_source) {
        fprintf(out, "kv: the credentials come from %s; " DIAGNOSE_ROTATION_ADVICE "\n", cli->credentials_source);
        return true;
    }
    if (address->login.password[0] || client_config_load(&config, address->text, &errmsg) < 0)
        return false;
    if (!client_config_applies(&config, address) && explain_further_store(address, out))
        return true;
    if (!config.password_file[0])
        return false;
    if (client_config_applies(&config, address)) /* kv has warned that it cannot read the password */
        return code == KV_NOAUTH && strcmp(address->login.user, config.user) == 0 &&
               access(config.password_file, R_OK) < 0;
    if (address->kind != ADDRESS_TCP)
        return false;
    if (cli->is_from_mount && !address_overlap(&config.store, address))
        return false; /* the mount shows another store */
    fprintf(
        out,
        "kv: the credentials in %s were not used, because they apply only to %s. For another node of that store, add",
        config.path, config.store.text);
    const char *names[] = {"tls-ca-cert-file", "tls-cert-file", "tls-key-file", "user", "password-file"};
    const char *values[] = {config.ca, config.cert, config.key, config.user, config.password_file};
    for (size_t i = 0; i < sizeof names / sizeof names[0]; i++)
        if (values[i][0])
            fprintf(out, " --%s %s", names[i], values[i]);
    fputc('\n', out);
    return true;
}

const char *diagnose_error_advice(enum kv_op op, const char *key, int code)
{
    switch (code) {
    case KV_NOAUTH:
        return "give the password with --password-file, $KV_PASSWORD or in the address, and a user name with --user";
    case -EACCES:
        return "kv whoami shows this user's permissions";
    case KV_READONLY:
        return "only the primary accepts writes: omit --replica";
    case KV_LOADING:
    case KV_BUSY:
        return "try again in a moment";
    case -EISDIR:
        return key && !*key ? "the empty key is the root directory; kv ls lists it" : advice_for_directory(op);
    case -ENOTEMPTY:
        return op == KV_OP_RMDIR ? "kv rm -r removes a directory with its contents" : NULL;
    case -ENOENT:
        return op == KV_OP_MKDIR ? "kv mkdir -p also creates the parent directories" : NULL;
    default:
        return NULL;
    }
}
