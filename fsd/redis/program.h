/* Identifies the program behind a FUSE request. unlink(2) looks the same whether rm(1) deletes a key or tar(1) is
 * about to create it again, and after the unlink it is too late to reject the new file.
 */
#ifndef KV_FSD_REDIS_PROGRAM_H
#define KV_FSD_REDIS_PROGRAM_H

#include <sys/types.h>

enum redis_program_kind {
    REDIS_PROGRAM_HIDDEN, /* not visible in kvfs's /proc, as in another container */
    REDIS_PROGRAM_OTHER,
    /* These remove a file in order to replace it, or after they have copied it: */
    REDIS_PROGRAM_COPIER,
    REDIS_PROGRAM_MV,
    REDIS_PROGRAM_LN,
    REDIS_PROGRAM_ARCHIVER, /* also reads only as many bytes as stat(2) has reported */
};

struct redis_program {
    enum redis_program_kind kind;
    pid_t process; /* 0 if hidden */
};

struct redis_program redis_program_of(pid_t thread);

#endif
