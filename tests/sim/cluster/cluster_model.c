/* A depth-first search that memoizes each dead end, as a pair of a state and a set of calls. */
#include "tests/sim/cluster/cluster_model.h"

#include <stdlib.h>
#include <string.h>
#include <xxhash.h>

#include "kvcore/base/check.h"
#include "kvcore/base/hash_set.h"

/* Each hard link has its own copy. The struct is hashed, so it must have no padding. */
struct file {
    uint64_t names; /* a bit for each path; 0 if there is no file */
    uint64_t cells[CELLS], size, mode, xattr, expiry;
    uint64_t id, times; /* 0: not seen yet */
    uint64_t version;   /* a lower bound; exact while `times` is known */
};

struct state {
    struct file files[PATHS];
    uint64_t counters[COUNTERS];
    uint64_t dirs;                  /* a bit for each path */
    uint64_t no_parent, no_subtree; /* a bit for each deep path whose dN/s/t, or dN/s, does not exist */
};

const char *call_name(enum call_kind kind)
{
#define X(symbol, weight) #symbol,
    static const char *const names[] = {CALL_LIST(X)};
#undef X
    return names[kind];
}

/* --- the naive store ---------------------------------------------------------------------------------------------- */

static void put(struct state *state, struct file file)
{
    for (unsigned path = 0; path < PATHS; path++)
        if (file.names >> path & 1)
            state->files[path] = file;
}

static void change(struct state *state, struct file file)
{
    file.times = 0;
    file.version++;
    put(state, file);
}

/* Removes the names `from` and adds the names `to`, which must be unused. */
static void rename_file(struct state *state, struct file file, uint64_t from, uint64_t to)
{
    for (unsigned path = 0; path < PATHS; path++)
        if (from >> path & 1)
            state->files[path] = (struct file){0};
    file.names = (file.names & ~from) | to;
    file.times = 0;
    put(state, file);
}

static void unlink_path(struct state *state, unsigned path) { rename_file(state, state->files[path], 1u << path, 0); }

static uint64_t end_of(unsigned cell) { return cells[cell].offset + cells[cell].length; }

static void write_cell(struct state *state, struct file file, unsigned cell, uint64_t number)
{
    file.cells[cell] = number;
    file.size = file.size > end_of(cell) ? file.size : end_of(cell);
    change(state, file);
}

static uint64_t swapped(uint64_t bits, unsigned one, unsigned other)
{
    return (bits >> one ^ bits >> other) & 1 ? bits ^ (1u << one | 1u << other) : bits;
}

static void exchange(struct state *state, unsigned one, unsigned other)
{
    struct file file = state->files[one];
    state->files[one] = state->files[other];
    state->files[other] = file;
    for (unsigned path = 0; path < PATHS; path++)
        state->files[path].names = swapped(state->files[path].names, one, other);
    state->dirs = swapped(state->dirs, one, other);
    state->no_parent = swapped(state->no_parent, one, other);
    state->no_subtree = swapped(state->no_subtree, one, other);
}

static bool match_stat(struct state *state, struct file file, const struct stat_result *stat)
{
    if (stat->size != file.size || stat->mode != file.mode || stat->expires != (file.expiry != 0) ||
        stat->nlink != (unsigned)__builtin_popcountll(file.names) || (file.id && stat->id != file.id))
        return false;
    if (file.times ? stat->times != file.times || stat->version != file.version : stat->version < file.version)
        return false;
    file.id = stat->id;
    file.times = stat->times;
    file.version = stat->version;
    put(state, file);
    return true;
}

static struct file file_of(const struct state *state, const struct call *call)
{
    if (call->kind != CALL_FIND && call->kind != CALL_EXPIRED)
        return state->files[call->path];
    for (const struct file *file = state->files; file < state->files + PATHS; file++)
        if (call->kind == CALL_FIND ? file->id == call->id : file->expiry == call->number)
            return *file;
    return (struct file){0};
}

/* A file with several hard links has the highest permission among them, through every link that the user can see. */
static bool can_write(const struct call *call, unsigned path, const struct file *file)
{
    return !(call->hidden >> path & 1) && (file->names | 1u << path) & ~(call->hidden | call->read_only);
}

static bool is_permitted(const struct state *state, const struct call *call, const struct file *file)
{
    unsigned barred = call->hidden | call->read_only, here = 1u << call->path, there = 1u << call->other;
    switch (call->kind) {
    case CALL_EXPIRED:
    case CALL_FIND:
    case CALL_INCR:
    case CALL_COUNTER:
        return true;
    case CALL_READ:
    case CALL_GETXATTR:
    case CALL_STAT:
    case CALL_EXISTS:
        return !(call->hidden & here);
    case CALL_COPY:
        return !(call->hidden & here) && can_write(call, call->other, &state->files[call->other]);
    case CALL_EXPIRE:
        return !(barred & (here | file->names));
    case CALL_UNLINK:
    case CALL_PUBLISH:
    case CALL_MKDIR:
    case CALL_RMDIR:
    case CALL_PRUNE:
        return !(barred & here);
    case CALL_RENAME:
    case CALL_NOREPLACE:
    case CALL_MOVE_DIR:
    case CALL_EXCHANGE:
        return !(barred & (here | there));
    case CALL_LINK:
        return can_write(call, call->path, file) && !(barred & there);
    default:
        return can_write(call, call->path, file);
    }
}

static bool succeeds(const struct state *state, const struct call *call, const struct file *file)
{
    bool is_free = !state->files[call->other].names;
    uint64_t here = 1u << call->path, there = 1u << call->other;
    switch (call->kind) {
    case CALL_SET:
    case CALL_INCR:
    case CALL_COUNTER:
    case CALL_EXPIRED:
        return true;
    case CALL_EXCHANGE:
        return !(state->no_subtree & (here | there));
    case CALL_MOVE_DIR:
        return !(state->no_subtree & here) &&
               (call->cell % 2 ? state->no_subtree & there : state->no_parent & there || here == there);
    case CALL_EVICTED_PARENT:
    case CALL_EVICTED_ENTRY:
        return !(state->no_parent & here);
    case CALL_EVICTED_SUBTREE:
        return state->no_parent & ~state->no_subtree & here;
    case CALL_PRUNE:
        return !file->names && !((state->no_parent | state->dirs) & here);
    case CALL_RENAME:
        return file->names && !(state->no_parent & there);
    case CALL_PUBLISH:
        return !file->names && !(state->no_parent & here);
    case CALL_MKDIR:
    case CALL_RMDIR:
        return (state->dirs >> call->path & 1) == (call->kind == CALL_RMDIR) && !(state->no_parent & here);
    case CALL_FIND:
        return file->names & ~call->hidden;
    case CALL_GETXATTR:
        return file->xattr;
    case CALL_COPY:
        return file->names && !is_free && !(file->names >> call->other & 1 && file->size >= end_of(call->cell));
    case CALL_LINK:
    case CALL_NOREPLACE:
        return file->names && is_free && !(state->no_parent & there);
    default:
        return file->names;
    }
}

static bool apply_set(struct state *state, const struct call *call, struct file file)
{
    if (call->result && call->result <= file.version && file.times)
        return false;
    if (!file.names)
        file = (struct file){.names = 1u << call->path, .mode = 0644};
    state->no_parent &= ~(1u << call->path);
    state->no_subtree &= ~(1u << call->path);
    memset(file.cells, 0, sizeof file.cells);
    file.size = file.expiry = 0;
    file.version = (call->result ? call->result : file.version) - 1;
    write_cell(state, file, 0, call->number);
    return true;
}

static void apply_to_file(struct state *state, const struct call *call, struct file file)
{
    switch (call->kind) {
    case CALL_WRITE:
        write_cell(state, file, call->cell, call->number);
        break;
    case CALL_TRUNCATE:
        for (unsigned cell = call->cell + 1; cell < CELLS; cell++)
            file.cells[cell] = 0;
        file.size = end_of(call->cell);
        change(state, file);
        break;
    case CALL_COPY:
        if (file.size >= end_of(call->cell))
            write_cell(state, state->files[call->other], call->cell, file.cells[call->cell]);
        break;
    case CALL_CHMOD:
    case CALL_SETXATTR:
    case CALL_EXPIRE:
        *(call->kind == CALL_CHMOD    ? &file.mode
          : call->kind == CALL_EXPIRE ? &file.expiry
                                      : &file.xattr) = call->number;
        change(state, file);
        break;
    default:
        break;
    }
}

static void apply_to_names(struct state *state, const struct call *call, struct file file)
{
    switch (call->kind) {
    case CALL_EXPIRED:
        rename_file(state, file, file.names, 0);
        break;
    case CALL_EVICTED_ENTRY:
        state->no_subtree |= 1u << call->path;
        [[fallthrough]];
    case CALL_EVICTED_PARENT:
        unlink_path(state, call->path);
        state->dirs &= ~(1u << call->path);
        state->no_parent |= 1u << call->path;
        break;
    case CALL_EVICTED_SUBTREE:
        state->no_subtree |= 1u << call->path;
        break;
    case CALL_UNLINK:
        unlink_path(state, call->path);
        break;
    case CALL_RENAME:
    case CALL_NOREPLACE:
        if (file.names >> call->other & 1)
            break;
        unlink_path(state, call->other);
        rename_file(state, file, 1u << call->path, 1u << call->other);
        break;
    case CALL_LINK:
        rename_file(state, file, 0, 1u << call->other);
        break;
    case CALL_PUBLISH:
        put(state, (struct file){.names = 1u << call->path, .mode = 0644, .id = call->id});
        break;
    case CALL_PRUNE:
        state->no_parent |= 1u << call->path;
        break;
    case CALL_MOVE_DIR:
        if (call->path != call->other)
            state->no_subtree |= 1u << call->other;
        [[fallthrough]];
    case CALL_EXCHANGE:
        exchange(state, call->path, call->other);
        break;
    case CALL_MKDIR:
    case CALL_RMDIR:
        state->dirs ^= 1u << call->path;
        break;
    default:
        break;
    }
}

/* Applies a successful call. Returns false if the call would have had a different result. */
static bool apply(struct state *state, const struct call *call, struct file file)
{
    switch (call->kind) {
    case CALL_SET:
        return apply_set(state, call, file);
    case CALL_READ:
        return call->result == (file.size < end_of(call->cell) ? UINT64_MAX : file.cells[call->cell]);
    case CALL_GETXATTR:
        return call->result == file.xattr;
    case CALL_EVICTED:
        rename_file(state, file, file.names, 0);
        return !file.id || file.id == call->id;
    case CALL_INCR:
        return call->result == ++state->counters[call->path];
    case CALL_COUNTER:
        return call->result == state->counters[call->path];
    case CALL_STAT:
    case CALL_FIND:
        return match_stat(state, file, &call->stat);
    default: /* the call has no result, and belongs to at most one of these groups */
        apply_to_file(state, call, file);
        apply_to_names(state, call, file);
        return true;
    }
}

static bool step(struct state *state, const struct call *call)
{
    struct file file = file_of(state, call);
    bool must_work = call->kind == CALL_RENAME || call->kind == CALL_NOREPLACE || call->kind == CALL_PUBLISH;
    /* The source's shard may fail with another error before the target's shard is contacted. */
    bool has_two_ends = call->kind == CALL_COPY || (call->kind >= CALL_RENAME && call->kind <= CALL_EXCHANGE);
    bool fails_early = has_two_ends && (call->outcome == CALL_FAILED || call->outcome == CALL_EXDEV);
    if (!fails_early && is_permitted(state, call, &file) == (call->outcome == CALL_DENIED))
        return false;
    if (call->outcome == CALL_DENIED)
        return true;
    if (call->outcome == CALL_EXDEV && call->kind == CALL_MOVE_DIR)
        return __builtin_popcountll(file.names) > 1;
    if (call->outcome == CALL_EXDEV)
        return !must_work || call->overlaps_migration || __builtin_popcountll(file.names) > 1;
    if (call->outcome == CALL_UNCERTAIN) {
        struct call done = *call;
        done.result = 1 + (call->kind == CALL_INCR ? state->counters[call->path] : file.version);
        return succeeds(state, call, &file) && apply(state, &done, file);
    }
    if (succeeds(state, call, &file) != (call->outcome == CALL_DONE))
        return false;
    return call->outcome == CALL_FAILED || apply(state, call, file);
}

/* --- the search --------------------------------------------------------------------------------------------------- */

struct order {
    const struct call *calls;
    size_t count;
    bool *is_placed;
    struct hash_set *tried;
    const struct call *furthest; /* the latest call that had to be placed next */
};

/* A call that changes nothing can be placed as soon as its result matches. */
static bool changes_nothing(const struct state *state, const struct call *call)
{
    if (call->outcome == CALL_DONE && (call->kind == CALL_STAT || call->kind == CALL_FIND))
        return file_of(state, call).times;
    return call->outcome == CALL_FAILED || call->outcome == CALL_EXDEV || call->outcome == CALL_DENIED ||
           call->kind == CALL_READ || call->kind == CALL_GETXATTR || call->kind == CALL_EXISTS ||
           call->kind == CALL_COUNTER;
}

static bool extend_order(struct order *order, const struct state *state, size_t first, uint64_t placed);

/* Returns 1 if the order is complete, 0 if the call matches but leads to a dead end, and -1 if it does not match. */
static int try_next(struct order *order, const struct state *state, size_t first, uint64_t placed, size_t next)
{
    const struct call *call = &order->calls[next];
    struct state *after = order->is_placed[next] ? NULL : malloc(sizeof *after); /* too large for the stack */
    int rc = -1;
    if (!after)
        return rc;
    *after = *state;
    placed ^= XXH3_64bits(&next, sizeof next);
    order->is_placed[next] = true;
    if (step(after, call))
        rc = extend_order(order, after, first, placed);
    if (rc != 1 && call->outcome == CALL_UNCERTAIN)
        rc = extend_order(order, state, first, placed);
    order->is_placed[next] = false;
    free(after);
    return rc;
}

/* `placed` is a hash of the calls that have led to this state, which include all calls before `first`. */
static bool extend_order(struct order *order, const struct state *state, size_t first, uint64_t placed)
{
    const struct call *calls = order->calls;
    while (first < order->count && order->is_placed[first])
        first++;
    if (first == order->count)
        return true;
    uint64_t hash = (XXH3_64bits(state, sizeof *state) ^ placed) | 1;
    if (hash_set_has(order->tried, hash))
        return false;
    CHECK(hash_set_add(&order->tried, hash));
    size_t due = first, end = first;
    for (; end < order->count && calls[end].started_ms <= calls[due].ended_ms; end++)
        if (!order->is_placed[end] && calls[end].ended_ms < calls[due].ended_ms)
            due = end;
    if (!order->furthest || calls[due].ended_ms > order->furthest->ended_ms ||
        (calls[due].ended_ms == order->furthest->ended_ms && &calls[due] > order->furthest))
        order->furthest = &calls[due];
    for (size_t i = first; i < end; i++) {
        int rc = changes_nothing(state, &calls[i]) ? try_next(order, state, first, placed, i) : -1;
        if (rc >= 0)
            return rc;
    }
    if (try_next(order, state, first, placed, due) == 1)
        return true;
    for (size_t i = first; i < end; i++)
        if (i != due && try_next(order, state, first, placed, i) == 1)
            return true;
    return false;
}

static int by_start_time(const void *one, const void *other)
{
    int64_t one_ms = ((const struct call *)one)->started_ms, other_ms = ((const struct call *)other)->started_ms;
    return (one_ms > other_ms) - (one_ms < other_ms);
}

const struct call *cluster_model_check(struct call *calls, size_t count)
{
    struct order order = {.calls = calls, .count = count, .is_placed = calloc(count + 1, sizeof(bool))};
    CHECK(order.is_placed);
    if (count)
        qsort(calls, count, sizeof *calls, by_start_time);
    bool is_complete = extend_order(&order, &(struct state){0}, 0, 0);
    hash_set_free(&order.tried);
    free(order.is_placed);
    return is_complete ? NULL : order.furthest;
}
