/* Compiles kvfs's main() under another name, so that a simulated mount is assembled exactly like a real one. */
#include "tests/sim/mount/mount_hosts.h"

#define main kvfs_main
#include "fsd/main.c"
