/* Connects the option `pages` and the store's sessions to the table of page owners (kvcore/coherence/page_owners.h). */
#ifndef KV_STORE_SESSION_EXEC_PAGES_H
#define KV_STORE_SESSION_EXEC_PAGES_H

#include "kvcore/store/exec/exec.h"

void store_init_page_owners(struct store *store);

/* Executes the option `pages` of a read or write of `file`. Returns -EBUSY or -EINVAL with a message on failure. */
int exec_pages_action(struct exec *exec, const struct inode *file);

#endif
