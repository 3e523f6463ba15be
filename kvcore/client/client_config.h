/* Reads the client configuration file, kvfs-client.conf(5), which names one store and its credentials. */
#ifndef KV_CLIENT_CLIENT_CONFIG_H
#define KV_CLIENT_CLIENT_CONFIG_H

#include "kvcore/topology/address.h"

#include <limits.h>

/* Each string is "" if it is not set, or if there is no file. */
struct client_config {
    char path[PATH_MAX]; /* of the configuration file */
    struct address store;
    char user[USER_NAME_BYTES];
    char password_file[PATH_MAX], ca[PATH_MAX], cert[PATH_MAX], key[PATH_MAX];
};

/* Fills a zeroed `config`. `store` is the address from the command line or the environment, or NULL. With such an
 * address, the file is skipped if it cannot apply, or if it is a default file that the user may not read. */
int client_config_load(struct client_config *config, const char *store, struct errmsg *errmsg);

/* Returns whether the credentials may be sent to this address: it has the file's scheme, and the file lists each of its
 * hosts. Resolves no names. */
bool client_config_applies(const struct client_config *config, const struct address *address);

#endif
