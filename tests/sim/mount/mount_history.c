#include "tests/sim/mount/mount_history.h"

#include "kvcore/store/exec/store.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/sim/mount/mount_text.h"

#include <sys/param.h>

const char *const past_paths[NAMES] = {"d/a", "d/b", "e/a", "e/b", "d", "e"};

/* One request that has changed the store. */
struct write {
    char host;
    bool changes_names;
    uint64_t executed, returned; /* ticks */
};

/* The state of a name has only attr.ino. */
struct state {
    struct fuse_attr attr;
    char cells[FILE_CELLS];
    struct write *write;
    const struct state *older;
};

struct inode_history {
    uint64_t id;
    char label[16];
    const struct state *newest;
    struct local_change *changes;
    struct inode_history *next;
};

static struct {
    struct store *store;
    struct store_sink sink;
    uint64_t tick;
    char writer; /* of the request that is being executed */
    struct write *last_writes['Z' + 1];
    bool has_written['Z' + 1];        /* a host has changed a name or an inode */
    uint64_t renames['Z' + 1][NAMES]; /* when a host's last rename to the name returned */
    const struct state *names[NAMES];
    struct inode_history *inodes;
    unsigned file_count;
} past;

/* --- recording --- */

uint64_t past_tick(void) { return ++past.tick; }

static struct inode_history *find_inode(uint64_t id)
{
    struct inode_history *inode = past.inodes;
    while (inode && inode->id != id)
        inode = inode->next;
    return inode;
}

static unsigned size_of(const struct state *state) { return (unsigned)(state->attr.size / CELL_BYTES); }

static const char *describe(const struct state *state)
{
    if (!S_ISREG(state->attr.mode))
        return state->attr.mode ? text_of_attr(&state->attr) : text_of_id(state->attr.ino);
    return run_format("%s %s", text_of_attr(&state->attr), text_of_cells(state->cells, size_of(state)));
}

/* Returns false if the state is unchanged. */
static bool add_state(const struct state **newest, struct state state)
{
    if (*newest && memcmp(*newest, &state, offsetof(struct state, write)) == 0)
        return false;
    past.has_written[(int)state.write->host] = true;
    state.older = *newest;
    *newest = memcpy(run_alloc(sizeof state), &state, sizeof state);
    return true;
}

static void record_name(unsigned name, struct write *write)
{
    struct lookup_result found;
    CHECK(tree_walk(past.store->state.tree, bytes_of(past_paths[name]), false, 0, &found) == 0);
    uint64_t id = found.inode ? found.inode->id : 0;
    if (id && !find_inode(id)) {
        struct inode_history *inode = run_alloc(sizeof *inode);
        *inode = (struct inode_history){.id = id, .next = past.inodes};
        strcpy(inode->label, inode_is_file(found.inode) ? run_format("f%u", ++past.file_count) : past_paths[name]);
        past.inodes = inode;
    }
    if (!add_state(&past.names[name], (struct state){.attr.ino = id, .write = write}))
        return;
    write->changes_names = true;
    TRACE("STORE, by %c: %s is %s", write->host, past_paths[name], text_of_id(id));
}

static void record_inode(struct inode_history *history, struct write *write)
{
    const struct inode *inode = tree_find(past.store->state.tree, history->id);
    if (!inode)
        return;
    struct state state = {.attr = {.ino = inode->id,
                                   .size = inode_size(inode),
                                   .mtime = (uint64_t)(inode->mtime_ns / 1000000000),
                                   .mtimensec = (uint32_t)(inode->mtime_ns % 1000000000),
                                   .ctime = (uint64_t)inode_ctime_ns(inode),
                                   .mode = inode->mode,
                                   .nlink = inode_nlink(inode)},
                          .write = write};
    for (unsigned i = 0; inode_is_file(inode) && i < size_of(&state); i++) {
        struct bytes piece;
        uint64_t len;
        CHECK(i < FILE_CELLS && tree_value(inode, (uint64_t)i * CELL_BYTES, 1, &piece, 1, &len) == 1);
        state.cells[i] = piece.data[0];
    }
    if (add_state(&history->newest, state))
        TRACE("STORE, by %c: %s", write->host, describe(&state));
}

/* A mount's label ends with the name of its host. */
static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    (void)sink;
    (void)effect;
    past.writer = !from ? 'S' : from->mount[0] ? from->mount[strlen(from->mount) - 1] : from->client[0];
}

static void on_end(struct store_sink *sink, uint64_t index)
{
    (void)sink;
    (void)index;
    if (!past.writer)
        return;
    CHECK(past.writer >= 'A' && past.writer <= 'Z');
    struct write *write = past.last_writes[(int)past.writer] = run_alloc(sizeof *write);
    *write = (struct write){.host = past.writer, .executed = past_tick(), .returned = UINT64_MAX};
    past.writer = 0;
    fiber_count_event();
    for (unsigned name = 0; name < NAMES; name++)
        record_name(name, write);
    for (struct inode_history *inode = past.inodes; inode; inode = inode->next)
        record_inode(inode, write);
}

void past_attach(struct store *store)
{
    past.writer = past.names[0] ? 'S' : 0;
    past.store = store;
    past.sink = (struct store_sink){.on_effect = on_effect, .on_end = on_end};
    store_add_sink(store, &past.sink);
    on_end(&past.sink, 0); /* a restart may have undone writes that had no reply */
}

const char *past_label(uint64_t id) { return find_inode(id) ? find_inode(id)->label : ".kvfs"; }

uint64_t past_id_of(unsigned name) { return past.names[name]->attr.ino; }

unsigned past_size_of(uint64_t id) { return id ? size_of(find_inode(id)->newest) : 0; }

struct local_change *past_begin_change(const struct observer *writer, uint64_t id, char value)
{
    struct inode_history *inode = find_inode(id);
    struct local_change *change = run_alloc(sizeof *change);
    *change = (struct local_change){writer->host, writer->start, UINT64_MAX, value, inode->changes};
    return inode->changes = change;
}

static void acknowledge(const struct observer *writer, struct write *write)
{
    if (write && write->executed > writer->start && write->returned == UINT64_MAX)
        write->returned = past_tick();
    fiber_count_event();
}

static void acknowledge_states(const struct observer *writer, const struct state *state, bool changes_names)
{
    for (; state && state->write->executed > writer->start; state = state->older)
        if (state->write->host == writer->host->name && state->write->changes_names == changes_names)
            acknowledge(writer, state->write);
}

void past_acknowledge_inode(const struct observer *writer, uint64_t id)
{
    acknowledge_states(writer, find_inode(id)->newest, false);
}

void past_acknowledge_name(const struct observer *writer, unsigned name)
{
    acknowledge_states(writer, past.names[name], true);
}

void past_record_rename(const struct observer *writer, unsigned target)
{
    past.renames[(int)writer->host->name][target] = past_tick();
}

void past_acknowledge_last(const struct observer *writer)
{
    acknowledge(writer, past.last_writes[(int)writer->host->name]);
}

void past_acknowledge_all(void)
{
    const struct observer any = {0};
    for (unsigned name = 0; name < NAMES; name++)
        acknowledge(&any, past.names[name]->write);
    for (const struct inode_history *inode = past.inodes; inode; inode = inode->next)
        acknowledge(&any, inode->newest->write);
}

/* --- checking --- */

/* A statement about a state, which must be true of one of those that the call may see. */
struct claim {
    enum { CLAIM_ID, CLAIM_SIZE, CLAIM_MODE, CLAIM_MTIME, CLAIM_LINKS, CLAIM_EXECUTABLE, CLAIM_END, CLAIM_CELL } kind;
    uint64_t value;
    unsigned offset;
};

static bool is_true(const struct state *state, struct claim claim)
{
    switch (claim.kind) {
    case CLAIM_ID:
        return state->attr.ino == claim.value;
    case CLAIM_SIZE:
        return state->attr.size == claim.value;
    case CLAIM_MODE:
        return state->attr.mode == claim.value;
    case CLAIM_MTIME:
        return (uint64_t)vfs_mtime_ns(&state->attr) == claim.value;
    case CLAIM_LINKS:
        return state->attr.nlink == claim.value;
    case CLAIM_EXECUTABLE:
        return !(state->attr.mode & S_IXUSR) == !claim.value;
    case CLAIM_END:
        return size_of(state) <= claim.offset;
    case CLAIM_CELL:
        return size_of(state) > claim.offset && state->cells[claim.offset] == (char)claim.value;
    }
    return false;
}

/* Returns the next older state that a call may see, or NULL. */
static const struct state *next_allowed(const struct state *state, uint64_t start)
{
    return state->write->returned < start ? NULL : state->older;
}

static bool is_allowed(const struct state *state, uint64_t start, struct claim claim)
{
    while (state && !is_true(state, claim))
        state = next_allowed(state, start);
    return state;
}

static const struct state *oldest_allowed(const struct state *state, uint64_t start)
{
    while (next_allowed(state, start))
        state = state->older;
    return state;
}

static void report(const struct observer *observer, enum mount_violation kind, const struct state *newest,
                   const char *result)
{
    run_fail(observer->kind ? observer->kind : kind, "%s on %c gives %s; the oldest allowed state is %s",
             observer->call, observer->host->name, result, describe(oldest_allowed(newest, observer->start)));
}

/* Returns the first change on the observer's host that overlaps the call, and that writes `value` unless that is 0. */
static const struct local_change *find_overlap(const struct observer *observer, const struct inode_history *inode,
                                               char value)
{
    const struct local_change *first = NULL;
    for (const struct local_change *change = inode->changes; change; change = change->older)
        if (change->host == observer->host && change->end > observer->start && (!value || change->value == value))
            first = change;
    return first;
}

/* Returns when the first of the other hosts' writes was executed that had not returned at the start of the call. */
static uint64_t find_pending_write(const struct observer *observer, const struct state *state)
{
    uint64_t first = observer->start;
    for (; state; state = state->older) {
        if (state->write->host == observer->host->name)
            continue;
        if (state->write->returned < observer->start)
            break;
        first = MIN(first, state->write->executed);
    }
    return first;
}

/* Returns when a mount last began to write this value, or 0. Values are reused. */
static uint64_t find_last_use(const struct inode_history *inode, char value)
{
    const struct local_change *change = inode->changes;
    while (change && change->value != value)
        change = change->older;
    return change ? change->start : 0;
}

/* Returns the violation, if any. `stale` is the kind for an outdated claim. Buffered changes are not in the history, so
 * nothing is checked while the host has some. */
static enum mount_violation classify(const struct observer *observer, const struct inode_history *inode,
                                     struct claim claim, enum mount_violation stale)
{
    if (is_allowed(inode->newest, observer->start, claim))
        return VIOLATION_NONE;
    const struct local_change *change = find_overlap(observer, inode, 0);
    bool is_cell = claim.kind == CLAIM_CELL;
    if ((change && observer->host->buffers_writes) ||
        (is_cell && claim.value && find_overlap(observer, inode, (char)claim.value)))
        return VIOLATION_NONE;
    if (change && is_allowed(inode->newest, change->start, claim))
        return VIOLATION_BESIDE;
    if (oldest_allowed(inode->newest, observer->start)->write->changes_names &&
        is_allowed(inode->newest, find_pending_write(observer, inode->newest), claim))
        return VIOLATION_OVERTAKING;
    if (is_cell && !claim.value)
        return VIOLATION_NULLS;
    return is_cell && !is_allowed(inode->newest, find_last_use(inode, (char)claim.value), claim) ? VIOLATION_UNWRITTEN
                                                                                                 : stale;
}

/* Returns whether the host may have renamed its cached inode `id`, which a pending write had replaced in the store. */
static bool is_misrenamed(const struct observer *observer, unsigned name, uint64_t id)
{
    uint64_t renamed = past.renames[(int)observer->host->name][name];
    for (const struct state *state = find_inode(id)->newest; state; state = state->older)
        if (state->write->host != observer->host->name && state->write->returned > observer->start &&
            state->write->changes_names && state->write->executed < renamed)
            return true;
    return false;
}

static void check_name(const struct observer *observer, unsigned name, uint64_t id, enum mount_violation kind)
{
    if (is_allowed(past.names[name], observer->start, (struct claim){CLAIM_ID, .value = id}))
        return;
    if (kind == VIOLATION_NAME && id && find_inode(id) && is_misrenamed(observer, name, id))
        kind = VIOLATION_OVERTAKING;
    report(observer, kind, past.names[name], run_format("%s for %s", text_of_id(id), past_paths[name]));
}

void past_check_name(const struct observer *observer, unsigned name, uint64_t id)
{
    check_name(observer, name, id, VIOLATION_NAME);
}

void past_check_listing(const struct observer *observer, uint64_t dir, const struct vfs_listing *listing)
{
    for (unsigned name = 0; name < FILE_NAMES; name++) {
        uint64_t id = 0;
        for (unsigned i = 0; i < listing->count; i++)
            if (strcmp(listing->entries[i].name, basename(past_paths[name])) == 0)
                id = listing->entries[i].id;
        if (past_id_of(past_dir_of(name)) == dir)
            check_name(observer, name, id, VIOLATION_LISTING);
    }
}

void past_check_attrs(const struct observer *observer, const struct fuse_attr *attr, unsigned mask)
{
    const struct inode_history *inode = find_inode(attr->ino);
    const struct {
        const char *name;
        unsigned mask;
        struct claim claim;
    } fields[] = {{"size", STATX_SIZE, {CLAIM_SIZE, .value = attr->size}},
                  {"mode", STATX_MODE, {CLAIM_MODE, .value = attr->mode}},
                  {"mtime", STATX_MTIME, {CLAIM_MTIME, .value = (uint64_t)vfs_mtime_ns(attr)}},
                  {"links", STATX_NLINK | STATX_CTIME, {CLAIM_LINKS, .value = attr->nlink}}};
    for (size_t i = 0; i < sizeof fields / sizeof *fields; i++) {
        enum mount_violation kind =
            fields[i].mask & ~mask ? VIOLATION_NONE : classify(observer, inode, fields[i].claim, VIOLATION_ATTRS);
        if (kind)
            report(observer, kind, inode->newest, run_format("the %s of %s", fields[i].name, text_of_attr(attr)));
    }
}

void past_check_executable(const struct observer *observer, uint64_t id, bool is_executable)
{
    const struct inode_history *inode = find_inode(id);
    struct claim claim = {CLAIM_EXECUTABLE, .value = is_executable};
    enum mount_violation kind = classify(observer, inode, claim, VIOLATION_ATTRS);
    if (kind)
        report(observer, kind, inode->newest, is_executable ? "permission to execute" : "no permission to execute");
}

/* Only a whole file below one page is read atomically, and only if no local write changes that page in place. */
static bool is_torn(const struct observer *observer, const struct inode_history *inode, const struct cells *cells)
{
    if (cells->offset || cells->count == cells->wanted)
        return false;
    for (const struct state *state = inode->newest; state; state = next_allowed(state, observer->start))
        if (size_of(state) >= PAGE_CELLS ||
            (size_of(state) == cells->count && memcmp(state->cells, cells->data, cells->count) == 0))
            return false;
    return !find_overlap(observer, inode, 0);
}

static bool is_cut(const struct observer *observer, const struct inode_history *inode, const struct cells *cells)
{
    for (const struct state *state = inode->newest; state; state = next_allowed(state, observer->start))
        if (size_of(state) > cells->count && memcmp(state->cells, cells->data, cells->count) == 0)
            return observer->host->vfs.kernel >= LINUX_7_3;
    return false;
}

void past_check_cells(const struct observer *observer, uint64_t id, const struct cells *cells)
{
    const struct inode_history *inode = find_inode(id);
    enum mount_violation kind = VIOLATION_NONE;
    for (unsigned i = 0; (!kind || MOUNT_EXCEPTIONS & 1u << kind) && i < MIN(cells->count + 1, cells->wanted); i++) {
        struct claim claim = {i < cells->count ? CLAIM_CELL : CLAIM_END, (uint64_t)cells->data[i], cells->offset + i};
        enum mount_violation found = classify(observer, inode, claim, VIOLATION_DATA);
        kind = found ? found : kind;
    }
    if (!kind && is_torn(observer, inode, cells))
        kind = is_cut(observer, inode, cells) ? VIOLATION_CUT : VIOLATION_TORN;
    if (kind)
        report(observer, kind, inode->newest,
               run_format("%s at %u", text_of_cells(cells->data, cells->count), cells->offset));
}

uint64_t past_last_change(unsigned name)
{
    const struct inode_history *inode = find_inode(past_id_of(name));
    return MAX(past.names[name]->older ? past.names[name]->write->executed : 0,
               inode ? inode->newest->write->executed : 0);
}

bool past_has_written(const struct host *host) { return past.has_written[(int)host->name]; }

bool past_has_changed(const struct observer *observer, uint64_t id)
{
    return find_overlap(&(struct observer){.host = observer->host}, find_inode(id), 0);
}

void past_check_append(const struct observer *observer, uint64_t id, char value, unsigned count)
{
    char appended[FILE_CELLS];
    memset(appended, value, count);
    for (const struct state *state = find_inode(id)->newest; state; state = next_allowed(state, observer->start))
        if (memmem(state->cells, size_of(state), appended, count))
            return;
    run_fail(VIOLATION_SPLIT, "the append of %s on %c was split", text_of_cells(appended, count), observer->host->name);
}

void past_check_single_append(const struct observer *observer, uint64_t id, char value, unsigned count)
{
    unsigned added = 0;
    for (const struct state *state = find_inode(id)->newest; state->write->executed > observer->start;
         state = state->older)
        for (unsigned at = size_of(state->older); at < size_of(state); at++)
            added += state->write->host == observer->host->name && state->cells[at] == value;
    if (added > count)
        run_fail(VIOLATION_DOUBLED, "an append of %u cells on %c has added %u", count, observer->host->name, added);
}

void past_check_stored(const struct observer *observer, uint64_t id, char value)
{
    for (const struct state *state = find_inode(id)->newest; state->write->executed > observer->start;
         state = state->older)
        if (memchr(state->cells, value, size_of(state)))
            return;
    run_fail(VIOLATION_LOST, "the write of %c on %c has succeeded, but was not made", value, observer->host->name);
}
