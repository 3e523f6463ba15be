#include "kvcore/base/version.h"

/* The Makefile defines KVFS_COMMIT for this file only, so that a new commit recompiles nothing else. */
#ifdef KVFS_COMMIT
const char version_full[] = KVFS_VERSION "+" KVFS_COMMIT;
const char version_commit_line[] = "commit " KVFS_COMMIT "\n";
#else
const char version_full[] = KVFS_VERSION;
const char version_commit_line[] = "";
#endif
