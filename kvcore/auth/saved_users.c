#include "kvcore/auth/saved_users.h"

#include "kvcore/topology/saved_state.h"

#include <errno.h>

void saved_users_init(struct saved_users *saved) { *saved = (struct saved_users){.lock = PTHREAD_MUTEX_INITIALIZER}; }

void saved_users_close(struct saved_users *saved) { buf_close(&saved->text); }

static int validate(struct bytes text)
{
    struct users *users = NULL;
    struct errmsg errmsg;
    int rc = users_parse(text, &users, &errmsg);
    users_free(users);
    return rc;
}

/* Returns the number of lines that `skips_invalid` has left out, or -ENOMEM. */
static int format_users(struct bytes state, bool skips_invalid, struct buf *out)
{
    int skipped = 0;
    out->len = 0;
    for (struct saved_entry entry; saved_state_next(&state, &entry);) {
        if (!saved_entry_is(&entry, "user"))
            continue;
        struct bytes line = bytes_make(entry.name.data, (size_t)(state.data - entry.name.data));
        if (skips_invalid && (validate(line) < 0 || saved_state_find(state, "user", entry.name, NULL)))
            skipped++;
        else if (buf_append(out, line.data, line.len) < 0)
            return -ENOMEM;
    }
    return skipped;
}

int saved_users_set(struct saved_users *saved, struct bytes state)
{
    struct buf text = {0};
    int rc = format_users(state, false, &text);
    if (rc == 0 && bytes_equal(buf_bytes(&text), buf_bytes(&saved->text))) {
        buf_close(&text);
        return 0;
    }
    if (rc == 0 && validate(buf_bytes(&text)) < 0)
        rc = format_users(state, true, &text);
    if (rc >= 0 && !bytes_equal(buf_bytes(&text), buf_bytes(&saved->text))) {
        pthread_mutex_lock(&saved->lock);
        struct buf before = saved->text;
        saved->text = text;
        saved->version++;
        pthread_mutex_unlock(&saved->lock);
        text = before;
    }
    buf_close(&text);
    return rc;
}

struct users *saved_users_parse(struct saved_users *saved, uint64_t *version)
{
    struct users *users = NULL;
    struct errmsg errmsg;
    if (*version == saved->version)
        return NULL;
    pthread_mutex_lock(&saved->lock);
    if (users_parse(buf_bytes(&saved->text), &users, &errmsg) == 0)
        *version = saved->version;
    pthread_mutex_unlock(&saved->lock);
    return users;
}
