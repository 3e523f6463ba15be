/* Runs commands on the servers through ssh, one server at a time.
 *
 * The remote shell interprets each command. Commands therefore contain only constants, numbers, and entries from
 * setup_split_servers, which have no quote.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/status/row.h"
#include "kvcore/tls/authority.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

/* A shell's startup files may print text, so this line precedes an output that is parsed. */
#define OUTPUT_MARKER "kv-setup-output"

static const char *skip_startup_text(const char *text)
{
    const char *marker = strstr(text, OUTPUT_MARKER "\n");
    return marker ? marker + strlen(OUTPUT_MARKER "\n") : text;
}

int setup_run_on(struct setup *setup, const char *entry, const char *command, const char *input_path,
                 const char **ret_output)
{
    const char *host = setup_format(setup, "%s", setup_parse_server(entry).host), *text = "";
    const char *sudo = strcmp(setup->ssh_user, "root") == 0 ? "" : "sudo -n ";
    const char *as_root = setup_format(setup, "%s%s", sudo, command);
    const char *argv[] = {"ssh", "-oConnectTimeout=10", setup_format(setup, "%s@%s", setup->ssh_user, host),
                          ret_output ? setup_format(setup, "echo " OUTPUT_MARKER "; %s", as_root) : as_root, NULL};

    const char *path = input_path ? input_path : "/dev/null";
    int input = open(path, O_RDONLY | O_CLOEXEC);
    if (input < 0)
        return setup_fail_errno(setup, "read", path);
    int output = memfd_create("ssh", MFD_CLOEXEC);
    int status = output < 0 ? setup_fail_errno(setup, "run", "ssh") : setup_spawn(setup, argv, input, output);
    close(input);
    if (status >= 0 && lseek(output, 0, SEEK_SET) == 0 && setup_read(setup, output, "the output of ssh", &text) < 0)
        status = -EIO;
    if (output >= 0)
        close(output);

    /* A login script may print text before the marker, which is not the command's output. */
    if (ret_output)
        *ret_output = skip_startup_text(text);
    while (!ret_output && *text)
        setup_report(setup, "%s: %s", host, setup_next_line(setup, &text));

    if (status == SETUP_SSH_FAILED)
        errmsg_set(&setup->errmsg, -EIO, "ssh cannot reach %s", argv[2]);
    else if (status > 0)
        errmsg_set(&setup->errmsg, -EIO, "`%s` failed on %s", as_root, host);
    return status;
}

int setup_fail_on_host(struct setup *setup)
{
    errmsg_append(&setup->errmsg, "; correct that, and repeat this command");
    return -EIO;
}

int setup_fetch(struct setup *setup, const char *entry, const char *name, const char **ret_text)
{
    return setup_run_on(setup, entry, setup_format(setup, "cat " SETUP_CONFIG_DIR "/%s", name), NULL, ret_text);
}

const char *setup_node_kv(struct setup *setup, const char *entry, const char *arguments)
{
    int port = setup_parse_server(entry).port;
    return setup_format(setup, "kv -s kvs://127.0.0.1:%d " SETUP_LOGIN_OPTIONS " %s", port, arguments);
}

static bool has_expired(struct setup *setup, const char *entry)
{
    const char *ca, *identity;
    struct errmsg errmsg;
    return setup_fetch(setup, entry, "ca.pem", &ca) == 0 && setup_fetch(setup, entry, "node.pem", &identity) == 0 &&
           authority_check(ca, identity, &errmsg) == -EKEYEXPIRED;
}

int setup_fetch_shards(struct setup *setup, const char *entry, struct bundle *store)
{
    const char *text, *suffix = setup_format(setup, ":%d", KV_PORT_DEFAULT);
    if (setup_run_on(setup, entry, SETUP_STORE_KV " cluster status --json", NULL, &text) != 0) {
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
