/* Describes messages and values for the trace. The results are texts of run_format.
 *
 * Inodes are numbered in the order of their creation, sizes count cells (vfs.h), and a cell of null bytes is "_".
 * An mtime is in the trace's own time.
 */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_TEXT_H
#define KV_TESTS_SIM_MOUNT_MOUNT_TEXT_H

#include "tests/sim/mount/vfs.h"

struct message;

const char *text_of_error(int rc);
const char *text_of_id(uint64_t id);
const char *text_of_nodeid(uint64_t nodeid);
const char *text_of_attr(const struct fuse_attr *attr);
const char *text_of_cells(const char *cells, unsigned count);
const char *text_of_request(const struct fuse_in_header *request);
const char *text_of_reply(uint32_t opcode, const struct fuse_out_header *reply);
const char *text_of_message(const struct message *message);

#endif
