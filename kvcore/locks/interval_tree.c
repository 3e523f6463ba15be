#include "kvcore/locks/interval_tree.h"

#include "kvcore/base/check.h"

#include <stddef.h>

static int height_of(const struct interval *node) { return node ? node->height : 0; }

static void include_child(struct interval *node, const struct interval *child)
{
    if (!child)
        return;
    node->max_last = child->max_last > node->max_last ? child->max_last : node->max_last;
    node->min_rank = child->min_rank < node->min_rank ? child->min_rank : node->min_rank;
    node->max_rank = child->max_rank > node->max_rank ? child->max_rank : node->max_rank;
    node->height = child->height >= node->height ? child->height + 1 : node->height;
}

static struct interval *update(struct interval *node)
{
    node->max_last = node->last;
    node->min_rank = node->max_rank = node->rank;
    node->height = 1;
    include_child(node, node->left);
    include_child(node, node->right);
    return node;
}

static struct interval *rotate_left(struct interval *node)
{
    struct interval *top = node->right;
    node->right = top->left;
    top->left = update(node);
    return update(top);
}

static struct interval *rotate_right(struct interval *node)
{
    struct interval *top = node->left;
    node->left = top->right;
    top->right = update(node);
    return update(top);
}

static struct interval *rebalance(struct interval *node)
{
    int balance = height_of(node->left) - height_of(node->right);
    if (balance > 1) {
        if (height_of(node->left->right) > height_of(node->left->left))
            node->left = rotate_left(node->left);
        return rotate_right(node);
    }
    if (balance < -1) {
        if (height_of(node->right->left) > height_of(node->right->right))
            node->right = rotate_right(node->right);
        return rotate_left(node);
    }
    return update(node);
}

static bool precedes(const struct interval *a, const struct interval *b)
{
    if (a->start != b->start)
        return a->start < b->start;
    return a->rank != b->rank ? a->rank < b->rank : (uintptr_t)a < (uintptr_t)b;
}

void interval_insert(struct interval **root, struct interval *interval)
{
    if (*root) {
        interval_insert(precedes(interval, *root) ? &(*root)->left : &(*root)->right, interval);
        *root = rebalance(*root);
        return;
    }
    interval->left = interval->right = NULL;
    interval->pass = 0;
    *root = update(interval);
}

static struct interval *remove_first(struct interval **root)
{
    struct interval *node = *root;
    if (!node->left) {
        *root = node->right;
        return node;
    }
    struct interval *first = remove_first(&node->left);
    *root = rebalance(node);
    return first;
}

void interval_remove(struct interval **root, struct interval *interval)
{
    struct interval *node = *root;
    CHECK(node);
    if (node != interval) {
        interval_remove(precedes(interval, node) ? &node->left : &node->right, interval);
        *root = rebalance(node);
    } else if (node->right) {
        struct interval *successor = remove_first(&node->right);
        successor->left = node->left;
        successor->right = node->right;
        *root = rebalance(successor);
    } else {
        *root = node->left;
    }
}

static bool has_ranks(const struct interval_query *query, uint64_t min, uint64_t max)
{
    return (!query->rank_below || min < query->rank_below) && (min != max || min != query->skipped_rank);
}

static bool is_exhausted(const struct interval *node, uint64_t pass)
{
    return !node || (pass && node->pass == pass && node->is_subtree_matched);
}

static bool visit(struct interval *node, struct interval_query *query)
{
    if (node->start > query->last || node->last < query->start || !has_ranks(query, node->rank, node->rank) ||
        (query->pass && node->pass == query->pass))
        return false;
    if (query->pass) {
        node->pass = query->pass;
        node->is_subtree_matched = false;
    }
    return !query->accept || query->accept(query, node);
}

struct interval *interval_find(struct interval *root, struct interval_query *query)
{
    if (is_exhausted(root, query->pass) || root->max_last < query->start ||
        !has_ranks(query, root->min_rank, root->max_rank))
        return NULL;
    query->steps++;

    /* The tree is ordered by start, so if the root starts after the range, so does all of its right subtree. */
    struct interval *left = root->left, *right = root->start <= query->last ? root->right : NULL;

    /* The side with the preferred rank goes first. If `accept` lowers rank_below, the other side is often skipped. */
    bool is_right_first;
    if (query->prefers_high)
        is_right_first = (right ? right->max_rank : root->rank) >= (left ? left->max_rank : 0);
    else
        is_right_first = left && (right ? right->min_rank : root->rank) < left->min_rank;

    struct interval *found = interval_find(is_right_first ? right : left, query);
    if (!found && visit(root, query))
        found = root;
    if (!found)
        found = interval_find(is_right_first ? left : right, query);

    /* Later queries of this pass skip a subtree that is fully matched, so a deadlock search visits each lock once. */
    if (query->pass && root->pass == query->pass)
        root->is_subtree_matched = is_exhausted(root->left, query->pass) && is_exhausted(root->right, query->pass);
    return found;
}
