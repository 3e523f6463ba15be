#include "kvcore/topology/passwords.h"

#include "kvcore/topology/password.h"

#include <sys/stat.h>

void passwords_init(struct passwords *passwords, const char *first, const char *second)
{
    *passwords = (struct passwords){.mutex = PTHREAD_MUTEX_INITIALIZER};
    passwords_set(passwords, first, second);
}

void passwords_set(struct passwords *passwords, const char *first, const char *second)
{
    pthread_mutex_lock(&passwords->mutex);
    snprintf(passwords->first, sizeof passwords->first, "%s", first);
    snprintf(passwords->second, sizeof passwords->second, "%s", second);
    pthread_mutex_unlock(&passwords->mutex);
}

static void lock_and_refresh(struct passwords *passwords)
{
    struct stat file;
    pthread_mutex_lock(&passwords->mutex);
    if (passwords->path && stat(passwords->path, &file) == 0 && S_ISREG(file.st_mode)) /* a pipe could block */
        (void)password_read(passwords->path, passwords->first, sizeof passwords->first, NULL);
}

void passwords_current(struct passwords *passwords, char ret_password[PASSWORD_BYTES])
{
    lock_and_refresh(passwords);
    memcpy(ret_password, passwords->first, sizeof passwords->first);
    pthread_mutex_unlock(&passwords->mutex);
}

bool passwords_match(struct passwords *passwords, struct bytes given)
{
    lock_and_refresh(passwords);
    bool is_first = password_matches(passwords->first, given);
    bool is_second = passwords->second[0] && password_matches(passwords->second, given);
    pthread_mutex_unlock(&passwords->mutex);
    return is_first || is_second;
}

size_t passwords_shortest_len(struct passwords *passwords)
{
    lock_and_refresh(passwords);
    size_t first = strlen(passwords->first), second = strlen(passwords->second);
    pthread_mutex_unlock(&passwords->mutex);
    return second && second < first ? second : first;
}
