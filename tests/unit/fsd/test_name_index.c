/* The tree and the queries of a Redis mount's index, against a model of two primaries with random delays. */
#include "fsd/redis/key_view.h"
#include "fsd/redis/name_query.h"
#include "tests/support/rng.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

/* The paths are "a" to "c/c/c". Path i is the child of path i / FANOUT - 1, where -1 is the root. */
enum { FANOUT = 3, PATHS = 3 + 9 + 27, ROOT = -1, SERVERS = 2, QUERIES = 4, QUEUE_MAX = 4096, CHECKS_MAX = 128 };

enum event_kind { EVENT_CHANGE, EVENT_FLUSH, EVENT_KEY, EVENT_SCAN_DONE, EVENT_PONG };

struct event {
    enum event_kind kind;
    int value; /* a path, or a query */
};

struct server {
    struct event queue[QUEUE_MAX]; /* its tracking connection */
    size_t head, tail;
    int cursor; /* PATHS once it has been scanned */
};

struct model_check {
    size_t check;
    int path;
    enum key_type type; /* KEY_TYPE_UNKNOWN until a server has executed it */
};

struct model_query {
    bool is_active;
    struct name_query state;
    int path;
    int pongs_missing;
    bool awaits_barrier, has_pinged[SERVERS];
    struct model_check checks[CHECKS_MAX];
    size_t check_count;
    /* What was true at some time since the query began. */
    unsigned types[PATHS];
    bool had_children[PATHS], had_none[PATHS];
    unsigned writes;
};

struct world {
    struct rng rng;
    struct name_tree tree;
    enum key_type types[PATHS];
    int owner[PATHS];
    struct server servers[SERVERS];
    struct model_query queries[QUERIES];
    int scans_missing; /* servers that have not finished the current scan */
    bool is_stale, was_reset;
    size_t finished;
};

static char names[PATHS][8];

static int parent_of(int path) { return path / FANOUT - 1; }

static struct bytes text_of(int path) { return bytes_of(path == ROOT ? "" : names[path]); }

static int path_of(struct bytes text)
{
    int path = ROOT;
    for (size_t i = 0; i < text.len; i += 2)
        path = (path + 1) * FANOUT + text.data[i] - 'a';
    return path;
}

static int below(struct world *world, int count) { return (int)rng_below(&world->rng, (uint64_t)count); }

static void push(struct world *world, int server, enum event_kind kind, int value)
{
    struct server *to = &world->servers[server];
    assert_true(to->tail - to->head < QUEUE_MAX);
    to->queue[to->tail++ % QUEUE_MAX] = (struct event){kind, value};
}

static void observe(struct world *world, struct model_query *query)
{
    bool has_children[PATHS] = {0};
    for (int path = PATHS - 1; path >= 0; path--) {
        if (parent_of(path) != ROOT && (world->types[path] != KEY_TYPE_NONE || has_children[path]))
            has_children[parent_of(path)] = true;
        query->types[path] |= 1u << world->types[path];
        *(has_children[path] ? &query->had_children[path] : &query->had_none[path]) = true;
    }
    query->writes++;
}

static void write_key(struct world *world, int path, enum key_type type)
{
    world->types[path] = type;
    push(world, world->owner[path], EVENT_CHANGE, path);
}

static void run_writer(struct world *world)
{
    int path = below(world, PATHS), other = below(world, PATHS), choice = below(world, 100);
    if (choice < 15) {
        write_key(world, path, below(world, 2) ? KEY_TYPE_STRING : KEY_TYPE_HASH);
    } else if (choice < 55) {
        write_key(world, path, KEY_TYPE_NONE);
    } else if (choice < 75 && world->types[path] != KEY_TYPE_NONE && path != other &&
               world->owner[path] == world->owner[other]) { /* RENAME; the reports are in any order */
        enum key_type type = world->types[path];
        write_key(world, path, KEY_TYPE_NONE);
        write_key(world, other, type);
    } else if (choice < 85) { /* a write to another database */
        push(world, below(world, SERVERS), EVENT_CHANGE, path);
    } else if (choice < 99) { /* a migration */
        int from = world->owner[path];
        world->owner[path] = (from + 1) % SERVERS;
        if (world->types[path] != KEY_TYPE_NONE) {
            push(world, world->owner[path], EVENT_CHANGE, path);
            push(world, from, EVENT_CHANGE, path);
        }
    } else if (below(world, 4) == 0) {
        for (int i = 0; i < PATHS; i++)
            if (world->owner[i] == world->owner[path])
                world->types[i] = KEY_TYPE_NONE;
        push(world, world->owner[path], EVENT_FLUSH, 0);
    }
    for (struct model_query *query = world->queries; query < world->queries + QUERIES; query++)
        if (query->is_active)
            observe(world, query);
}

static void run_scan(struct world *world)
{
    if (world->tree.is_sweeping) {
        name_tree_sweep(&world->tree, 1);
    } else if (!world->scans_missing && (world->is_stale || below(world, 50) == 0)) {
        name_tree_begin_scan(&world->tree);
        world->was_reset = false;
        world->scans_missing = SERVERS;
        for (int i = 0; i < SERVERS; i++)
            world->servers[i].cursor = 0;
    } else if (world->scans_missing) {
        int index = below(world, SERVERS);
        struct server *server = &world->servers[index];
        for (int count = below(world, 12); count > 0 && server->cursor < PATHS; count--) {
            int path = server->cursor++;
            if (world->owner[path] == index && world->types[path] != KEY_TYPE_NONE)
                push(world, index, EVENT_KEY, path);
            if (server->cursor == PATHS)
                push(world, index, EVENT_SCAN_DONE, 0);
        }
    }
}

static void deliver(struct world *world, struct server *server)
{
    if (server->head == server->tail)
        return;
    struct event event = server->queue[server->head++ % QUEUE_MAX];
    if (event.kind == EVENT_CHANGE) {
        assert_int_equal(name_tree_add_changed(&world->tree, text_of(event.value), 2), 0);
    } else if (event.kind == EVENT_KEY) {
        assert_int_equal(name_tree_add_scanned(&world->tree, text_of(event.value), true), 0);
    } else if (event.kind == EVENT_FLUSH) {
        world->is_stale = world->was_reset = true;
        name_tree_reset(&world->tree, 3);
    } else if (event.kind == EVENT_PONG) {
        struct model_query *query = &world->queries[event.value];
        if (--query->pongs_missing == 0) {
            query->awaits_barrier = world->is_stale;
            query->pongs_missing = SERVERS;
            memset(query->has_pinged, 0, sizeof query->has_pinged);
        }
    } else if (--world->scans_missing == 0) {
        world->is_stale = world->was_reset;
        name_tree_end_scan(&world->tree, below(world, 8) > 0);
    }
}

static void check_info(const struct model_query *query, int path, struct name_info info, bool has_type)
{
    if (info.has_children)
        assert_true(query->had_children[path]);
    else if (query->writes <= 4) /* more writes can outrun the passes through a directory */
        assert_true(query->had_none[path]);
    if (has_type && info.type == KEY_TYPE_UNKNOWN)
        assert_true(query->types[path] != 1u << KEY_TYPE_NONE);
    else if (has_type)
        assert_true(query->types[path] & 1u << info.type);
}

static void check_result(const struct model_query *query)
{
    const struct name_query *state = &query->state;
    if (query->path != ROOT) {
        assert_int_not_equal(state->info.type, KEY_TYPE_UNKNOWN);
        check_info(query, query->path, state->info, true);
    }
    for (int i = 0, path = (query->path + 1) * FANOUT; state->max && i < FANOUT && path < PATHS; i++, path++) {
        const struct name_entry *entry = state->entries, *end = state->count ? entry + state->count : entry;
        while (entry != end && entry->name.data[0] != 'a' + i)
            entry++;
        if (entry != end)
            check_info(query, path, entry->info, !entry->info.has_children);
        else if (query->writes <= 2) /* a name that changes between key and directory may be missed, as in POSIX */
            check_info(query, path, (struct name_info){0}, true);
    }
}

static void begin_round(struct model_query *query)
{
    query->awaits_barrier = query->state.needs_barrier;
    size_t check;
    for (struct bytes path; name_query_next_check(&query->state, &check, &path);) {
        assert_true(query->check_count < CHECKS_MAX);
        query->checks[query->check_count++] = (struct model_check){check, path_of(path), KEY_TYPE_UNKNOWN};
    }
}

static void run_query(struct world *world, int index)
{
    struct model_query *query = &world->queries[index];
    int server = below(world, SERVERS);
    if (!query->is_active) {
        *query = (struct model_query){.is_active = true, .path = below(world, 14) - 1, .pongs_missing = SERVERS};
        observe(world, query);
        size_t max = below(world, 2) ? NAME_PAGE_MIN : 0;
        assert_int_equal(name_query_init(&query->state, &world->tree, text_of(query->path), 0, max), 0);
        begin_round(query);
    } else if (query->awaits_barrier && !query->has_pinged[server] && !world->is_stale && below(world, 2)) {
        query->has_pinged[server] = true;
        push(world, server, EVENT_PONG, index);
    } else if (query->check_count) {
        struct model_check *check = &query->checks[below(world, (int)query->check_count)];
        if (check->type == KEY_TYPE_UNKNOWN) {
            check->type = world->types[check->path];
        } else {
            name_query_record(&query->state, check->check, check->type);
            *check = query->checks[--query->check_count];
        }
    } else if (!query->awaits_barrier && !name_tree_blocks_queries(&world->tree)) {
        assert_int_equal(name_query_step(&query->state), 0);
        begin_round(query);
        if (query->state.is_done) {
            check_result(query);
            name_query_close(&query->state);
            query->is_active = false;
            world->finished++;
        }
    }
}

static void results_were_true_at_some_time_during_the_query(void **state)
{
    (void)state;
    static struct world world;
    world.rng = rng_start(__func__);
    for (int path = 0; path < PATHS; path++) {
        char parent[sizeof names[0]];
        strcpy(parent, text_of(parent_of(path)).data);
        snprintf(names[path], sizeof names[0], "%.3s%s%c", parent, path < FANOUT ? "" : "/", 'a' + path % FANOUT);
        world.owner[path] = below(&world, SERVERS);
        world.types[path] = below(&world, 3) ? KEY_TYPE_NONE : KEY_TYPE_STRING;
    }
    world.is_stale = true;
    assert_int_equal(name_tree_init(&world.tree, rng_next(&world.rng), 1), 0);
    const char *given = getenv("KV_TEST_STEPS");
    int weights[5] = {0}; /* of the writer, the scan, each connection and the queries */
    for (long step = 0, steps = given ? atol(given) : 600000; step < steps; step++) {
        if (step % 500 == 0)
            for (int i = 0; i < 5; i++)
                weights[i] = (i ? weights[i - 1] : 0) + (1 << below(&world, i < 2 ? 4 : 7));
        int choice = below(&world, weights[4]);
        if (choice < weights[0])
            run_writer(&world);
        else if (choice < weights[1])
            run_scan(&world);
        else if (choice < weights[3])
            deliver(&world, &world.servers[choice >= weights[2]]);
        else
            run_query(&world, below(&world, QUERIES));
    }
    assert_true(world.finished > 1000);
    for (int i = 0; i < QUERIES; i++)
        name_query_close(&world.queries[i].state);
    name_tree_close(&world.tree);
    assert_int_equal(world.tree.mem.used, 0);
}

/* --- without concurrency --- */

static struct bytes numbered(const char *format, int number)
{
    static char text[64];
    return bytes_make(text, (size_t)snprintf(text, sizeof text, format, number));
}

static void scan_numbered(struct name_tree *tree, const char *format, int count)
{
    name_tree_begin_scan(tree);
    for (int i = 0; i < count; i++)
        assert_int_equal(name_tree_add_scanned(tree, numbered(format, i), true), 0);
    name_tree_end_scan(tree, true);
    while (tree->is_sweeping)
        name_tree_sweep(tree, 100);
}

/* Runs a query to its end, with the same reply to every check. Returns the number of checks. */
static size_t run(struct name_query *query, struct name_tree *tree, const char *path, uint64_t after, size_t max,
                  enum key_type type)
{
    size_t count = 0, check;
    assert_int_equal(name_query_init(query, tree, bytes_of(path), after, max), 0);
    while (!query->is_done) {
        for (struct bytes checked; name_query_next_check(query, &check, &checked); count++)
            name_query_record(query, check, type);
        assert_int_equal(name_query_step(query), 0);
    }
    return count;
}

static void pages_list_each_unchanged_name_once(void **state)
{
    (void)state;
    enum { COUNT = 5000 };
    struct name_tree tree;
    struct name_query query;
    unsigned char seen[COUNT] = {0};
    assert_int_equal(name_tree_init(&tree, 7, 1), 0);
    scan_numbered(&tree, "%d", COUNT);
    int added = 0;
    for (uint64_t after = 0, count = 1; count; name_query_close(&query)) {
        run(&query, &tree, "", after, NAME_PAGE_MIN, KEY_TYPE_NONE);
        for (size_t i = 0; i < query.count; i++) {
            char name[16] = {0};
            memcpy(name, query.entries[i].name.data, query.entries[i].name.len);
            seen[atoi(name)]++;
            assert_true(query.entries[i].cookie > after);
            after = query.entries[i].cookie;
        }
        count = query.count;
        /* So many deleted names near the end that whole pages consist of them. */
        for (int end = added ? added + 10 : 100 * COUNT; added < end && query.count; added++)
            if (name_tree_cookie(&tree, numbered("x%d", added)) > INT64_MAX / 32 * 31)
                assert_int_equal(name_tree_add_changed(&tree, numbered("x%d", added), 2), 0);
    }
    for (int i = 0; i < COUNT; i++)
        assert_int_equal(seen[i], 1);
    name_tree_close(&tree);
}

static void one_key_proves_a_directory_and_all_disprove_it(void **state)
{
    (void)state;
    struct name_tree tree;
    struct name_query query;
    assert_int_equal(name_tree_init(&tree, 7, 1), 0);
    for (int i = 0; i < 1000; i++) {
        assert_int_equal(name_tree_add_changed(&tree, numbered("kept/%d/name", i), 2), 0);
        assert_int_equal(name_tree_add_changed(&tree, numbered("deleted/%d/name", i), 2), 0);
    }
    assert_int_equal(run(&query, &tree, "deleted", 0, 0, KEY_TYPE_NONE), 1 + 1000);
    assert_false(query.info.has_children);
    name_query_close(&query);
    assert_int_equal(run(&query, &tree, "", 0, NAME_PAGE_MIN, KEY_TYPE_STRING), 1);
    assert_true(query.count == 1 && query.entries[0].info.has_children);
    name_query_close(&query);
    assert_int_equal(run(&query, &tree, "", 0, NAME_PAGE_MIN, KEY_TYPE_STRING), 0);
    name_query_close(&query);
    name_tree_close(&tree);
}

static void a_lookup_ends_although_names_are_reported_faster_than_checked(void **state)
{
    (void)state;
    struct name_tree tree;
    struct name_query query;
    size_t check, count = 0;
    assert_int_equal(name_tree_init(&tree, 7, 1), 0);
    assert_int_equal(name_query_init(&query, &tree, bytes_of("job"), 0, 0), 0);
    for (int added = 0; !query.is_done;) {
        for (struct bytes path; name_query_next_check(&query, &check, &path); count++)
            name_query_record(&query, check, KEY_TYPE_NONE);
        for (; (size_t)added < count + 20000; added++)
            assert_int_equal(name_tree_add_changed(&tree, numbered("job/%d", added), 2 + count), 0);
        assert_int_equal(name_query_step(&query), 0);
        assert_true(count < 100000);
    }
    name_query_close(&query);
    name_tree_close(&tree);
}

static void a_sweep_removes_the_keys_that_a_scan_has_not_found(void **state)
{
    (void)state;
    struct name_tree tree;
    assert_int_equal(name_tree_init(&tree, 7, 1), 0);
    scan_numbered(&tree, "app/user/%d/name", 10000);
    assert_true(tree.mem.used < 130 * 10000);
    scan_numbered(&tree, "app/user/%d/name", 100);
    assert_int_equal(tree.key_count, 100);
    assert_non_null(name_tree_find(&tree, bytes_of("app/user/99/name")));
    scan_numbered(&tree, "%d", 0);
    assert_null(name_tree_find(&tree, bytes_of("app")));
    name_tree_close(&tree);
}

static void without_tracking_a_late_scan_reply_does_not_restore_a_deleted_key(void **state)
{
    (void)state;
    struct name_tree tree;
    struct name_query query;
    assert_int_equal(name_tree_init(&tree, 7, 1), 0);
    scan_numbered(&tree, "%d", 1);
    name_tree_begin_scan(&tree);
    run(&query, &tree, "0", 0, 0, KEY_TYPE_NONE);
    name_query_close(&query);
    assert_int_equal(name_tree_add_scanned(&tree, bytes_of("0"), false), 0);
    run(&query, &tree, "", 0, NAME_PAGE_MIN, KEY_TYPE_NONE);
    assert_int_equal(query.count, 0);
    name_query_close(&query);
    name_tree_close(&tree);
}

static void a_type_from_before_a_flush_does_not_save_its_key(void **state)
{
    (void)state;
    struct name_tree tree;
    assert_int_equal(name_tree_init(&tree, 7, 1), 0);
    scan_numbered(&tree, "%d", 1);
    uint64_t sent_stamp = tree.stamp;
    name_tree_reset(&tree, 2);
    name_tree_begin_scan(&tree);
    assert_int_equal(name_tree_record_type(&tree, bytes_of("0"), KEY_TYPE_STRING, sent_stamp), 0);
    name_tree_end_scan(&tree, true);
    assert_true(name_tree_blocks_queries(&tree));
    name_tree_sweep(&tree, 100);
    assert_false(name_tree_blocks_queries(&tree));
    assert_int_equal(tree.key_count, 0);
    name_tree_close(&tree);
}

static void a_directory_stays_while_its_only_key_is_renamed(void **state)
{
    (void)state;
    struct name_tree tree;
    struct name_query query;
    size_t check;
    assert_int_equal(name_tree_init(&tree, 7, 1), 0);
    assert_int_equal(name_tree_add_changed(&tree, bytes_of("dir/old"), 2), 0);
    assert_int_equal(name_query_init(&query, &tree, bytes_of("dir"), 0, 0), 0);
    for (bool is_renamed = false; !query.is_done;) {
        if (is_renamed && query.needs_barrier)
            assert_int_equal(name_tree_add_changed(&tree, bytes_of("dir/new"), 3), 0);
        for (struct bytes path; name_query_next_check(&query, &check, &path);) {
            is_renamed |= bytes_equal(path, bytes_of("dir/old"));
            name_query_record(&query, check, bytes_equal(path, bytes_of("dir/new")) ? KEY_TYPE_STRING : KEY_TYPE_NONE);
        }
        assert_int_equal(name_query_step(&query), 0);
    }
    assert_true(query.info.has_children);
    name_query_close(&query);
    name_tree_close(&tree);
}

static void a_failed_allocation_leaves_no_empty_directory(void **state)
{
    (void)state;
    int rc = -ENOMEM;
    for (int failing = 1; rc < 0; failing++) {
        struct name_tree tree;
        assert_int_equal(name_tree_init(&tree, 7, 1), 0);
        scan_numbered(&tree, "%d", 1);
        tree.mem.fail_after = failing;
        rc = name_tree_add_changed(&tree, bytes_of("a/b/c"), 2);
        assert_int_equal(name_tree_find(&tree, bytes_of("a")) != NULL, rc == 0);
        name_tree_close(&tree);
        assert_int_equal(tree.mem.used, 0);
    }
}

static void a_view_removes_and_restores_the_prefix(void **state)
{
    (void)state;
    struct key_view view = {bytes_of("app*"), bytes_of("::")};
    char path_space[KEY_BYTES_MAX], key_space[KEY_BYTES_MAX];
    struct bytes path, key;
    assert_int_equal(key_view_to_path(&view, bytes_of("apple"), path_space, &path), -ENOENT);
    assert_int_equal(key_view_to_path(&view, bytes_of("app*a::b"), path_space, &path), 0);
    assert_true(bytes_equal(path, bytes_of("a/b")));
    assert_true(key_view_to_key(&view, path, key_space, &key) && bytes_equal(key, bytes_of("app*a::b")));
    assert_false(key_view_to_key(&view, bytes_of(""), key_space, &key));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(results_were_true_at_some_time_during_the_query),
        cmocka_unit_test(pages_list_each_unchanged_name_once),
        cmocka_unit_test(one_key_proves_a_directory_and_all_disprove_it),
        cmocka_unit_test(a_lookup_ends_although_names_are_reported_faster_than_checked),
        cmocka_unit_test(a_sweep_removes_the_keys_that_a_scan_has_not_found),
        cmocka_unit_test(without_tracking_a_late_scan_reply_does_not_restore_a_deleted_key),
        cmocka_unit_test(a_type_from_before_a_flush_does_not_save_its_key),
        cmocka_unit_test(a_directory_stays_while_its_only_key_is_renamed),
        cmocka_unit_test(a_failed_allocation_leaves_no_empty_directory),
        cmocka_unit_test(a_view_removes_and_restores_the_prefix),
    };
    return cmocka_run_group_tests_name("name_index", tests, NULL, NULL);
}
