#include "kvcore/auth/password_hash.h"

#include "kvcore/topology/password.h"

#include <crypt.h>
#include <errno.h>
#include <stdlib.h>

static_assert(USER_HASH_BYTES >= CRYPT_OUTPUT_SIZE, "every hash fits");

/* `setting` is a salt, or a hash that starts with one. */
static int hash_with(const char *password, const char *setting, char ret_hash[USER_HASH_BYTES])
{
    struct crypt_data *work = calloc(1, sizeof *work);
    const char *hash = work ? crypt_rn(password, setting, work, sizeof *work) : NULL;
    int rc = hash ? 0 : errno == ENOMEM ? -ENOMEM : -EINVAL;
    if (hash)
        strcpy(ret_hash, hash);
    free(work);
    return rc;
}

int password_hash_make(const char *password, char ret_hash[USER_HASH_BYTES])
{
    char salt[CRYPT_GENSALT_OUTPUT_SIZE];
    if (!crypt_gensalt_rn(NULL, 0, NULL, 0, salt, sizeof salt))
        return -errno;
    return hash_with(password, salt, ret_hash);
}

int password_hash_check(const char *password, const char *hash)
{
    char made[USER_HASH_BYTES];
    int rc = hash_with(password, hash, made);
    return rc < 0 ? rc : password_matches(hash, bytes_of(made));
}
