/* A key that TYPE has not found is removed from the tree only after another barrier. If the key was renamed, the report
 * of its new name has arrived by then, so its directory does not disappear in between.
 */
#include "fsd/redis/name_query.h"

#include <errno.h>
#include <stdlib.h>

enum {
    PROBE_GROWTH = 8,
    ROUND_CHECKS_MAX = 16384,
    /* A writer in another database can keep reporting names that never exist in this one. A directory counts as absent
     * once all keys below it were missing this many times. */
    EMPTY_PASSES_MAX = 4,
    /* Names can also be reported faster than they are checked. After this many checks, a directory in which that goes
     * on counts as existing. */
    BUSY_PROBES_MAX = 65536,
};

/* A part of one of the query's buffers, which move when they grow. */
struct span {
    size_t offset, len;
};

/* The query's own path, or an entry of the page. */
struct item {
    struct span path;
    size_t name_len;
    uint64_t cookie;
    struct name_info info;
    bool knows_type, knows_children;
    bool is_busy;       /* changes below it were reported during the query */
    size_t probe_count; /* how many keys below it the next round checks */
    unsigned empty_passes;
};

struct check {
    struct span path;
    size_t item;
    bool is_probe;      /* of a key below the item, rather than the item's own */
    enum key_type type; /* KEY_TYPE_UNKNOWN until it is recorded */
    uint64_t sent_stamp;
};

static struct item *items_of(const struct name_query *query) { return (void *)query->items.data; }

static size_t item_count(const struct name_query *query) { return query->items.len / sizeof(struct item); }

static struct check *checks_of(const struct name_query *query) { return (void *)query->checks.data; }

static size_t check_count(const struct name_query *query) { return query->checks.len / sizeof(struct check); }

static struct bytes bytes_at(const struct buf *buf, struct span span)
{
    return span.len ? bytes_make(buf->data + span.offset, span.len) : bytes_of("");
}

/* Appends the path of a node, or the query's own path for NULL. */
static int append_path(const struct name_query *query, const struct name_node *node, struct buf *buf,
                       struct span *ret_span)
{
    size_t offset = buf->len;
    int rc = node ? name_node_append_path(node, buf) : buf_append(buf, query->path.data, query->path.len);
    *ret_span = (struct span){offset, buf->len - offset};
    return rc;
}

static int add_item(struct name_query *query, const struct name_node *node)
{
    struct item item = {.probe_count = 1};
    if (node) {
        item.name_len = name_node_name(node).len;
        item.cookie = name_tree_cookie(query->tree, name_node_name(node));
    }
    int rc = append_path(query, node, &query->item_paths, &item.path);
    return rc < 0 ? rc : buf_append(&query->items, &item, sizeof item);
}

static int add_check(struct name_query *query, size_t item, const struct name_node *node, bool is_probe)
{
    struct check check = {.item = item, .is_probe = is_probe, .type = KEY_TYPE_UNKNOWN};
    int rc = append_path(query, node, &query->check_paths, &check.path);
    return rc < 0 ? rc : buf_append(&query->checks, &check, sizeof check);
}

int name_query_init(struct name_query *query, struct name_tree *tree, struct bytes path, uint64_t after, size_t max)
{
    *query = (struct name_query){.tree = tree, .after = after, .max = max, .has_page = max == 0};
    query->has_self = query->needs_barrier = after == 0;
    int rc = buf_append(&query->path, path.data, path.len);
    if (rc < 0 || !query->has_self || (rc = add_item(query, NULL)) < 0)
        return rc;
    /* The path's own key is always checked. That costs no extra round trip, is exact without tracking, and makes the
     * server delete the key if it has expired. */
    if (path.len)
        return add_check(query, 0, NULL, false);
    struct item *root = items_of(query);
    root->knows_type = root->knows_children = root->info.has_children = true;
    return 0;
}

void name_query_close(struct name_query *query)
{
    buf_close(&query->path);
    buf_close(&query->item_paths);
    buf_close(&query->items);
    buf_close(&query->check_paths);
    buf_close(&query->checks);
    free(query->entries);
    query->entries = NULL;
}

bool name_query_next_check(struct name_query *query, size_t *ret_check, struct bytes *ret_path)
{
    for (; query->next_check < check_count(query); query->next_check++) {
        struct check *check = &checks_of(query)[query->next_check];
        if (check->is_probe && items_of(query)[check->item].knows_children)
            continue;
        check->sent_stamp = query->tree->stamp;
        *ret_check = query->next_check++;
        *ret_path = bytes_at(&query->check_paths, check->path);
        return true;
    }
    return false;
}

void name_query_record(struct name_query *query, size_t index, enum key_type type)
{
    struct check *check = &checks_of(query)[index];
    struct item *item = &items_of(query)[check->item];
    check->type = type;
    if (!check->is_probe) {
        item->knows_type = true;
        item->info.type = type;
    } else if (type != KEY_TYPE_NONE) {
        item->knows_children = item->info.has_children = true;
    }
}

static const struct name_node *find_checked(const struct name_query *query, const struct check *check)
{
    return name_tree_find(query->tree, bytes_at(&query->check_paths, check->path));
}

static bool removes_keys(const struct name_query *query)
{
    for (const struct check *check = checks_of(query); check && check < checks_of(query) + check_count(query); check++)
        if (check->type == KEY_TYPE_NONE &&
            name_tree_info(query->tree, find_checked(query, check)).type != KEY_TYPE_NONE)
            return true;
    return false;
}

static int apply_checks(struct name_query *query)
{
    for (size_t i = 0; i < check_count(query); i++) {
        const struct check *check = &checks_of(query)[i];
        if (check->type == KEY_TYPE_FORBIDDEN) {
            const struct name_node *node = find_checked(query, check);
            query->needs_scan |= node && name_node_is_doubtful(node);
            if (!check->is_probe && name_tree_info(query->tree, node).type == KEY_TYPE_NONE)
                items_of(query)[check->item].info.type = KEY_TYPE_NONE;
        } else if (check->type != KEY_TYPE_UNKNOWN &&
                   name_tree_record_type(query->tree, bytes_at(&query->check_paths, check->path), check->type,
                                         check->sent_stamp) < 0) {
            return -ENOMEM;
        }
    }
    query->checks.len = query->check_paths.len = query->next_check = 0;
    return 0;
}

/* Checks some keys below an item, all of which are doubtful. */
static int plan_probe(struct name_query *query, size_t index, const struct name_node *dir)
{
    struct item *item = &items_of(query)[index];
    const struct name_node *key = name_node_next_key(dir, dir);
    size_t count = 0;
    for (; key && count < item->probe_count && check_count(query) < ROUND_CHECKS_MAX; count++) {
        if (add_check(query, index, key, true) < 0)
            return -ENOMEM;
        key = name_node_next_key(dir, key);
    }
    item->empty_passes += !key;
    if (count && item->probe_count < ROUND_CHECKS_MAX)
        item->probe_count *= PROBE_GROWTH;
    query->probe_total += count;
    return 0;
}

static int plan_item(struct name_query *query, size_t index)
{
    struct item *item = &items_of(query)[index];
    if (item->knows_type && item->knows_children && item->info.changed_ns)
        return 0;
    const struct name_node *node = name_tree_find(query->tree, bytes_at(&query->item_paths, item->path));
    struct name_info info = name_tree_info(query->tree, node);
    item->is_busy |= item->info.changed_ns && item->info.changed_ns != info.changed_ns;
    item->info.changed_ns = info.changed_ns;
    if (!item->knows_children) {
        if (!info.has_children || name_node_has_certain_child(node) ||
            (item->is_busy && query->probe_total >= BUSY_PROBES_MAX)) {
            item->knows_children = true;
            item->info.has_children = info.has_children;
        } else if (item->empty_passes == EMPTY_PASSES_MAX) {
            item->knows_children = true;
        } else if (plan_probe(query, index, node) < 0) {
            return -ENOMEM;
        }
    }
    if (item->knows_type)
        return 0;
    if (node && name_node_is_doubtful(node) && !item->info.has_children)
        return add_check(query, index, node, false);
    item->knows_type = true;
    item->info.type = info.type;
    return 0;
}

static int fill_page(struct name_query *query)
{
    const struct name_node *children[NAME_PAGE_MAX], *dir = name_tree_find(query->tree, buf_bytes(&query->path));
    size_t count = dir ? name_tree_list(query->tree, dir, query->after, query->max, children) : 0;
    query->has_page = true;
    for (size_t i = 0; i < count; i++)
        if (add_item(query, children[i]) < 0)
            return -ENOMEM;
    return 0;
}

/* Builds the result. If every entry of the page has vanished, it moves on to the next page instead, because an empty
 * result would end the listing. */
static int finish_page(struct name_query *query)
{
    const struct item *items = items_of(query);
    size_t first = query->has_self, end = item_count(query);
    if (query->has_self)
        query->info = items[0].info;
    if (first < end && !query->entries && !(query->entries = malloc(query->max * sizeof *query->entries)))
        return -ENOMEM;
    for (size_t i = first; i < end; i++) {
        struct bytes path = bytes_at(&query->item_paths, items[i].path);
        if (items[i].info.type != KEY_TYPE_NONE || items[i].info.has_children)
            query->entries[query->count++] =
                (struct name_entry){bytes_make(path.data + path.len - items[i].name_len, items[i].name_len),
                                    items[i].cookie, items[i].info};
    }
    query->is_done = query->count > 0 || first == end;
    if (!query->is_done) {
        query->after = items[end - 1].cookie;
        query->items.len = query->item_paths.len = 0;
        query->has_self = query->has_page = false;
    }
    return 0;
}

int name_query_step(struct name_query *query)
{
    query->needs_barrier = !query->has_barrier_after_checks && removes_keys(query);
    query->has_barrier_after_checks = query->needs_barrier;
    if (query->needs_barrier)
        return 0;
    int rc = apply_checks(query);
    if (rc == 0 && !query->has_page)
        rc = fill_page(query);
    for (size_t i = 0; rc == 0 && i < item_count(query); i++)
        rc = plan_item(query, i);
    return rc < 0 || check_count(query) ? rc : finish_page(query);
}
