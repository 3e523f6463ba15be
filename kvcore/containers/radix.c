/* A key consists of eleven 6-bit digits, of which digit 0 is the lowest. A branch of level n is indexed by digit n. The
 * children at level 0 are the values; all other children are references to branches of a lower level:
 *
 *   reference   address of a branch (aligned to 16) | 4 bits of tag: its level, 0..10, or TAG_FULL
 *   branch      bitmap of the children present | child | child | ...      8 + 8 n bytes
 *   full        child 0 | child 1 | ... | child 63                        512 bytes, level 0 only
 *
 * 63 children with a bitmap and 64 without both take 512 bytes, so a branch converts to and from the full form in
 * place, and sequential ids use the whole size class.
 *
 * If a branch of level n is a direct child of a branch of level m, digits n+1..m-1 are zero in all its keys. The same
 * applies to the digits above the root. A branch above level 0 therefore never has only child 0: such a branch is
 * omitted. Nonzero digits are not path-compressed, which keeps every reference one word.
 *
 * A branch's size is derived from its child count and is not stored. After a failed shrink the allocation is larger; it
 * is never smaller.
 *
 * An update allocates everything it needs before it writes the first reference, so a failure leaves the map unchanged.
 */
#include "kvcore/containers/radix.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/popcount.h"
#include "kvcore/base/prefetch.h"
#include "kvcore/containers/size_class.h"

#include <string.h>

enum { DIGIT_BITS = 6, DIGITS = 11, FANOUT = 64, TAG_MASK = 15, TAG_FULL = 15 };

struct branch {
    uint64_t present; /* bit d is set if there is a child for digit d */
    void *child[];
};

static struct branch *branch_at(const void *ref) { return (struct branch *)((uintptr_t)ref & ~(uintptr_t)TAG_MASK); }

static bool is_full(const void *ref) { return ((uintptr_t)ref & TAG_MASK) == TAG_FULL; }

static unsigned level_of(const void *ref) { return is_full(ref) ? 0 : (unsigned)((uintptr_t)ref & TAG_MASK); }

static void *make_ref(const void *block, unsigned tag)
{
    CHECK(((uintptr_t)block & TAG_MASK) == 0);
    return (void *)((uintptr_t)block | tag);
}

/* Returns the key's digits from `level` up. The result exceeds 63 if a higher digit is nonzero. */
static uint64_t digits_from(uint64_t key, unsigned level) { return key >> (DIGIT_BITS * level); }

/* Returns the key's digits below `level`. */
static uint64_t digits_below(uint64_t key, unsigned level) { return key & (((uint64_t)1 << (DIGIT_BITS * level)) - 1); }

static unsigned digit_of(uint64_t key, unsigned level) { return (unsigned)digits_from(key, level) % FANOUT; }

static bool has_child(const struct branch *branch, uint64_t digit) { return branch->present >> digit & 1; }

static unsigned child_count(const struct branch *branch) { return popcount(branch->present); }

/* Returns the index in child[] at which the digit's child is stored or would be inserted. */
static unsigned child_index(const struct branch *branch, uint64_t digit)
{
    return popcount(branch->present & (((uint64_t)1 << digit) - 1));
}

static size_t branch_bytes(unsigned children)
{
    return size_class_ceil(sizeof(struct branch) + children * sizeof(void *));
}

/* Allocates a branch with one child and returns a reference to it, or NULL if out of memory. */
static void *branch_new(struct mem *mem, unsigned level, unsigned digit, void *child, unsigned capacity)
{
    struct branch *branch = mem_alloc(mem, branch_bytes(capacity));
    if (!branch)
        return NULL;
    branch->present = (uint64_t)1 << digit;
    branch->child[0] = child;
    return make_ref(branch, level);
}

static void branch_put(struct branch *branch, unsigned digit, void *child)
{
    unsigned index = child_index(branch, digit), count = child_count(branch);
    memmove(&branch->child[index + 1], &branch->child[index], (count - index) * sizeof(void *));
    branch->child[index] = child;
    branch->present |= (uint64_t)1 << digit;
}

/* Adds a child for an absent digit to the branch at *where. Returns -ENOMEM on failure. */
static int branch_add(void **where, struct mem *mem, unsigned digit, void *child)
{
    struct branch *branch = branch_at(*where);
    unsigned level = level_of(*where), count = child_count(branch);
    if (level == 0 && count == FANOUT - 1) {
        void **children = (void **)branch;
        memmove(children, children + 1, digit * sizeof(void *));
        children[digit] = child;
        *where = make_ref(branch, TAG_FULL);
        return 0;
    }
    if (branch_bytes(count + 1) != branch_bytes(count)) {
        branch = mem_realloc(mem, branch, branch_bytes(count + 1));
        if (!branch)
            return -ENOMEM;
        *where = make_ref(branch, level);
    }
    branch_put(branch, digit, child);
    return 0;
}

/* Removes a child from the branch at *where. Frees the branch if it becomes empty or its level can be omitted. */
static void branch_remove(void **where, struct mem *mem, unsigned digit)
{
    struct branch *branch = branch_at(*where);
    unsigned level = level_of(*where);
    if (is_full(*where)) {
        void **children = (void **)branch;
        memmove(children + 1, children, digit * sizeof(void *));
        branch->present = ~((uint64_t)1 << digit);
        *where = make_ref(branch, 0);
        return;
    }
    unsigned index = child_index(branch, digit), left = child_count(branch) - 1;
    memmove(&branch->child[index], &branch->child[index + 1], (left - index) * sizeof(void *));
    branch->present &= ~((uint64_t)1 << digit);
    if (left == 0 || (level > 0 && branch->present == 1)) {
        *where = left ? branch->child[0] : NULL;
        mem_free(mem, branch);
    } else if (branch_bytes(left) != branch_bytes(left + 1)) {
        struct branch *smaller = mem_realloc(mem, branch, branch_bytes(left));
        if (smaller)
            *where = make_ref(smaller, level);
    }
}

static void free_subtree(void *ref, struct mem *mem)
{
    struct branch *branch = branch_at(ref);
    if (level_of(ref) > 0) {
        unsigned count = child_count(branch);
        for (unsigned i = 0; i < count; i++)
            free_subtree(branch->child[i], mem);
    }
    mem_free(mem, branch);
}

void radix_close(struct radix *radix, struct mem *mem)
{
    if (radix->root)
        free_subtree(radix->root, mem);
    *radix = (struct radix){0};
}

/* Descends one level from *ref, which must not be NULL. Returns true if *ref is then the result of the lookup. */
static inline bool descend(void **ref, uint64_t *key)
{
    unsigned level = level_of(*ref);
    uint64_t digit = digits_from(*key, level);
    const struct branch *branch = branch_at(*ref);
    if (digit >= FANOUT)
        *ref = NULL;
    else if (is_full(*ref))
        *ref = ((void **)branch)[digit];
    else
        *ref = has_child(branch, digit) ? branch->child[child_index(branch, digit)] : NULL;
    *key = digits_below(*key, level);
    return level == 0 || !*ref;
}

void *radix_find(const struct radix *radix, uint64_t key)
{
    void *ref = radix->root;
    while (ref && !descend(&ref, &key))
        continue;
    return ref;
}

/* Prefetches the bitmap, and the child at the position that it has if all lower digits are present. */
static void prefetch_branch(const void *ref, uint64_t key)
{
    prefetch_line(branch_at(ref));
    prefetch_line((void *)((uintptr_t)branch_at(ref) + (digit_of(key, level_of(ref)) + !is_full(ref)) * sizeof ref));
}

void radix_find_many(struct radix_lookup *lookups, size_t count)
{
    uint64_t pending = 0; /* a bit for each unfinished lookup */
    CHECK(count <= 64);
    for (size_t i = 0; i < count; i++) {
        lookups[i].value = lookups[i].radix->root;
        pending |= (uint64_t)(lookups[i].value != NULL) << i;
    }
    while (pending) {
        for (size_t i = 0; i < count; i++)
            if (pending >> i & 1)
                prefetch_branch(lookups[i].value, lookups[i].key);
        for (size_t i = 0; i < count; i++)
            if (pending >> i & 1 && descend(&lookups[i].value, &lookups[i].key))
                pending &= ~((uint64_t)1 << i);
    }
}

/* Allocates the chain of branches from the key's lowest `levels` digits to `value`. Returns NULL if out of memory. */
static void *path_new(struct mem *mem, uint64_t key, unsigned levels, void *value)
{
    void *path = branch_new(mem, 0, digit_of(key, 0), value, 1);
    for (unsigned level = 1; path && level < levels; level++) {
        if (digit_of(key, level) == 0)
            continue;
        void *longer = branch_new(mem, level, digit_of(key, level), path, 1);
        if (!longer)
            free_subtree(path, mem);
        path = longer;
    }
    return path;
}

/* Inserts a branch above *where, at the level of the key's highest nonzero digit, which was omitted so far. Returns
 * -ENOMEM on failure. */
static int insert_parent(void **where, struct mem *mem, uint64_t key, void *value)
{
    unsigned level = (unsigned)(63 - __builtin_clzll(key)) / DIGIT_BITS;
    void *path = path_new(mem, digits_below(key, level), level, value);
    if (!path)
        return -ENOMEM;
    void *fork = branch_new(mem, level, 0, *where, 2);
    if (!fork) {
        free_subtree(path, mem);
        return -ENOMEM;
    }
    branch_put(branch_at(fork), digit_of(key, level), path);
    *where = fork;
    return 0;
}

/* Adds the key to the branch at *where, together with any lower branches that it needs. Returns -ENOMEM on failure. */
static int add_path(void **where, struct mem *mem, uint64_t key, void *value)
{
    unsigned level = level_of(*where), digit = digit_of(key, level);
    if (level == 0)
        return branch_add(where, mem, digit, value);
    void *path = path_new(mem, digits_below(key, level), level, value);
    if (!path)
        return -ENOMEM;
    int rc = branch_add(where, mem, digit, path);
    if (rc < 0)
        free_subtree(path, mem);
    return rc;
}

static int add_first(void **where, struct mem *mem, uint64_t key, void *value)
{
    void *path = path_new(mem, key, DIGITS, value);
    if (!path)
        return -ENOMEM;
    *where = path;
    return 0;
}

/* Returns the address at which the key's value is stored. If the key is absent, returns NULL, sets *ret_where to the
 * reference at which the search ended, and leaves the unconsumed digits in *key. */
static void **find_value_cell(struct radix *radix, uint64_t *key, void ***ret_where)
{
    void **where = &radix->root;
    while (*where) {
        unsigned level = level_of(*where);
        uint64_t digit = digits_from(*key, level);
        if (digit >= FANOUT)
            break;
        struct branch *branch = branch_at(*where);
        if (is_full(*where))
            return (void **)branch + digit;
        if (!has_child(branch, digit))
            break;
        void **child = &branch->child[child_index(branch, digit)];
        if (level == 0)
            return child;
        where = child;
        *key = digits_below(*key, level);
    }
    *ret_where = where;
    return NULL;
}

int radix_set(struct radix *radix, struct mem *mem, uint64_t key, void *value)
{
    CHECK(value);
    void **where = NULL;
    void **cell = find_value_cell(radix, &key, &where);
    if (cell) {
        *cell = value;
        return 0;
    }
    int rc;
    if (!*where)
        rc = add_first(where, mem, key, value);
    else if (digits_from(key, level_of(*where)) >= FANOUT)
        rc = insert_parent(where, mem, key, value);
    else
        rc = add_path(where, mem, key, value);
    if (rc == 0)
        radix->count++;
    return rc;
}

static void *subtree_remove(void **where, struct mem *mem, uint64_t key)
{
    unsigned level = level_of(*where);
    uint64_t digit = digits_from(key, level);
    struct branch *branch = branch_at(*where);
    if (digit >= FANOUT || (!is_full(*where) && !has_child(branch, digit)))
        return NULL;
    if (level == 0) {
        void *value = is_full(*where) ? ((void **)branch)[digit] : branch->child[child_index(branch, digit)];
        branch_remove(where, mem, (unsigned)digit);
        return value;
    }
    unsigned index = child_index(branch, digit);
    void *value = subtree_remove(&branch->child[index], mem, digits_below(key, level));
    if (!branch->child[index])
        branch_remove(where, mem, (unsigned)digit);
    return value;
}

void *radix_remove(struct radix *radix, struct mem *mem, uint64_t key)
{
    void *value = radix->root ? subtree_remove(&radix->root, mem, key) : NULL;
    if (value)
        radix->count--;
    return value;
}

/* Returns the value with the lowest key >= `from` in the subtree `ref`, or NULL. ORs that key's digits into *key. */
static void *subtree_next(void *ref, uint64_t from, uint64_t *key)
{
    unsigned level = level_of(ref);
    uint64_t digit = digits_from(from, level);
    if (digit >= FANOUT)
        return NULL;
    const struct branch *branch = branch_at(ref);
    if (is_full(ref)) {
        *key |= digit;
        return ((void **)branch)[digit];
    }
    uint64_t remaining = branch->present & (UINT64_MAX << digit);
    for (; remaining; remaining &= remaining - 1) {
        unsigned at = (unsigned)__builtin_ctzll(remaining);
        void *child = branch->child[child_index(branch, at)];
        uint64_t tail = 0;
        void *value = level == 0 ? child : subtree_next(child, at == digit ? digits_below(from, level) : 0, &tail);
        if (value) {
            *key |= (uint64_t)at << (DIGIT_BITS * level) | tail;
            return value;
        }
    }
    return NULL;
}

void *radix_next(const struct radix *radix, uint64_t from, uint64_t *ret_key)
{
    uint64_t key = 0;
    void *value = radix->root ? subtree_next(radix->root, from, &key) : NULL;
    if (value)
        *ret_key = key;
    return value;
}

struct range {
    uint64_t from, end;
    void **values;
    size_t count, max;
};

/* `base` is the lowest key that the subtree can have. */
static void collect(const void *ref, uint64_t base, struct range *range)
{
    unsigned level = level_of(ref);
    uint64_t first = range->from > base ? digits_from(range->from - base, level) : 0;
    if (first >= FANOUT)
        return;
    const struct branch *branch = branch_at(ref);
    void *const *child = is_full(ref) ? (void *const *)branch + first : branch->child + child_index(branch, first);
    uint64_t remaining = (is_full(ref) ? UINT64_MAX : branch->present) & UINT64_MAX << first;
    for (; remaining && range->count < range->max; remaining &= remaining - 1, child++) {
        uint64_t key = base | (uint64_t)__builtin_ctzll(remaining) << (DIGIT_BITS * level);
        if (key >= range->end)
            return;
        if (level > 0) {
            collect(*child, key, range);
        } else {
            range->values[range->count++] = *child;
            range->from = key + 1;
        }
    }
}

size_t radix_next_many(const struct radix *radix, uint64_t *from, uint64_t end, void **values, size_t max)
{
    struct range range = {*from, end, values, 0, max};
    if (radix->root)
        collect(radix->root, 0, &range);
    *from = range.from;
    return range.count;
}

void radix_prefetch(const struct radix *radix, bool children)
{
    enum { CHILDREN_PER_LINE = 7 };
    const struct branch *root = branch_at(radix->root);
    if (root && !children)
        prefetch_branch(radix->root, CHILDREN_PER_LINE);
    for (unsigned i = 0;
         root && children && level_of(radix->root) > 0 && i < child_count(root) && i < CHILDREN_PER_LINE; i++)
        prefetch_line(root->child[i]);
}

void radix_move(struct radix *radix, uint64_t key, struct mem_mover *mover)
{
    for (void **where = &radix->root;;) {
        unsigned level = level_of(*where);
        struct branch *branch = mover->move(mover, branch_at(*where));
        *where = make_ref(branch, (uintptr_t)*where & TAG_MASK);
        if (level == 0)
            return;
        where = &branch->child[child_index(branch, digit_of(key, level))];
    }
}
