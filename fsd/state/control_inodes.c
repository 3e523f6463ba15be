#include "fsd/state/control_inodes.h"

#include <string.h>

bool control_inodes_has_call(const struct fuse_in_header *header)
{
    return control_inodes_has_ino(header->nodeid) || (header->nodeid == FUSE_ROOT_ID && header->opcode == FUSE_LOOKUP &&
                                                      strcmp((const char *)(header + 1), CONTROL_DIR_NAME) == 0);
}
