#include "kvcore/store/state/effective_perm.h"

#include "kvcore/base/id.h"
#include "kvcore/containers/xattr.h"

/* A file may have any number of names. A search among them ends when their keys add up to SEARCH_BYTES_MAX, which takes
 * some milliseconds, and the remaining names give no right. */
enum { SEARCH_BYTES_MAX = 4 << 20, NAME_COST_BYTES = 64 };

/* --- ways --- */

void way_down(struct way *way, struct bytes name)
{
    if (way->len > KEY_BYTES_MAX) {
        way->beyond++;
        return;
    }
    if (way->len)
        way->key[way->len++] = '/';
    memcpy(way->key + way->len, name.data, name.len);
    way->len += name.len;
}

void way_up(struct way *way)
{
    if (way->beyond) {
        way->beyond--;
        return;
    }
    const char *slash = memrchr(way->key, '/', way->len);
    way->len = slash ? (size_t)(slash - way->key) : 0;
}

/* `*ret_maker` has data only for a file from `tmpfile`. */
static bool find_last_key(const struct node *node, struct bytes *ret_key, struct bytes *ret_maker)
{
    struct bytes value;
    if (!node_ext(node) || !xattrs_get(node_ext(node)->xattrs, bytes_of(REACH_LAST_KEY), &value))
        return false;
    const char *end = value.len ? memchr(value.data, '\0', value.len) : NULL;
    *ret_key = bytes_make(value.data, end ? (size_t)(end - value.data) : value.len);
    *ret_maker = end ? bytes_make(end + 1, value.len - ret_key->len - 1) : (struct bytes){0};
    return ret_key->len <= sizeof((struct way *)0)->key;
}

/* The names are met from the last to the first, so their length is summed first. */
bool way_begin_at(struct way *way, const struct node *dir)
{
    const struct node *top = dir;
    const struct dentry *dentry;
    struct bytes base = {0}, maker;
    size_t end = 0;
    for (; (dentry = node_dir_dentry(top)); top = dentry->dir)
        end += dentry->name_len + 1u;
    if (top->id != ROOT_ID && !find_last_key(top, &base, &maker)) {
        way->len = 0;
        way->beyond = end;
        return false;
    }
    end = base.len ? end + base.len : end - (end > 0);
    way->beyond = 0;
    for (; (dentry = node_dir_dentry(dir)) && end > KEY_BYTES_MAX + 1u + dentry->name_len; dir = dentry->dir) {
        end -= dentry->name_len + 1u;
        way->beyond++;
    }
    way->len = end;
    for (; (dentry = node_dir_dentry(dir)); dir = dentry->dir) {
        end -= dentry->name_len;
        memcpy(way->key + end, dentry->name, dentry->name_len);
        if (end)
            way->key[--end] = '/';
    }
    if (base.len)
        memcpy(way->key, base.data, base.len);
    return true;
}

/* --- rights --- */

static enum right right_of_name(const struct user *user, const struct node *dir, struct bytes name, struct way *way)
{
    if (!way_begin_at(way, dir))
        return RIGHT_NONE;
    way_down(way, name);
    return rights_at(&user->rights, way_key(way));
}

enum right reach_name(const struct user *user, const struct node *dir, struct bytes name)
{
    struct way way;
    return right_of_name(user, dir, name, &way);
}

/* A search among the names of a node. */
struct search {
    const struct user *user;
    const struct dentry *next; /* NULL: all names were looked at */
    size_t cost_bytes;
    struct way *way; /* gets the key of each name */
};

/* The right for the next name. False: there is none, or the search has taken too long. */
static bool search_step(struct search *search, enum right *ret_right)
{
    const struct dentry *name = search->next;
    if (!name || search->cost_bytes > SEARCH_BYTES_MAX)
        return false;
    *ret_right = right_of_name(search->user, name->dir, dentry_name(name), search->way);
    search->cost_bytes += NAME_COST_BYTES + search->way->len + search->way->beyond;
    search->next = node_next_dentry(name);
    return true;
}

static enum right right_without_name(const struct user *user, const struct node *node)
{
    struct bytes key = {0}, maker = {0};
    if (node->id != ROOT_ID && !find_last_key(node, &key, &maker))
        return RIGHT_NONE;
    if (maker.data && !bytes_equal(maker, bytes_of(user->name)))
        return RIGHT_NONE;
    enum right right = rights_at(&user->rights, key);
    return maker.data && right < RIGHT_WRITE && rights_write_below(&user->rights, key) ? RIGHT_WRITE : right;
}

enum right reach_node(const struct user *user, const struct node *node, enum right enough)
{
    struct way way;
    struct search search = {.user = user, .next = node_first_dentry(node), .way = &way};
    enum right right, best = search.next ? RIGHT_NONE : reach_as(right_without_name(user, node), node);
    while (best < enough && search_step(&search, &right))
        best = reach_as(right, node) > best ? right : best;
    return best;
}

bool reach_has_all_names(const struct user *user, const struct node *node, enum right right)
{
    struct way way;
    struct search search = {.user = user, .next = node_first_dentry(node), .way = &way};
    for (enum right found; search_step(&search, &found);)
        if (found < right)
            return false;
    return !search.next;
}

bool reach_find_key(const struct user *user, const struct node *node, enum right right, struct way *ret_way)
{
    struct search search = {.user = user, .next = node_first_dentry(node), .way = ret_way};
    for (enum right found; search_step(&search, &found);)
        if (found >= right)
            return true;
    return false;
}
