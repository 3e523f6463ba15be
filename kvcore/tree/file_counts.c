#include "kvcore/tree/file_counts.h"

#include "kvcore/resp/keymap.h"

static const struct inode *find_database(const struct tree *tree, unsigned database)
{
    return tree_lookup(tree->root, resp_db_name(database));
}

struct file_counts file_counts_of_database(const struct tree *tree, unsigned database)
{
    const struct inode *top = database ? find_database(tree, database) : tree->root;
    struct file_counts counts = top && inode_is_dir(top) ? file_counts_of(top) : (struct file_counts){0};
    for (unsigned other = 1; database == 0 && other < RESP_DATABASES; other++) {
        if (!(top = find_database(tree, other)))
            continue;
        counts.files -= file_counts_of(top).files;
        counts.expiring -= file_counts_of(top).expiring;
    }
    return counts;
}
