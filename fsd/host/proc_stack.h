/* Determines from /proc/PID/stack why a thread has sent a getattr for a directory. Needs CAP_SYS_ADMIN in the initial
 * user namespace and ptrace access. The names of kernel functions may change, so any other stack is "unknown". */
#ifndef KV_FSD_HOST_PROC_STACK_H
#define KV_FSD_HOST_PROC_STACK_H

#include <sys/types.h>

enum proc_stack_call {
    PROC_STACK_UNKNOWN,
    PROC_STACK_UNREADABLE,
    PROC_STACK_PATH_WALK,
    PROC_STACK_LOCKED_DIR, /* the thread has resolved its paths, and holds a directory's lock */
};

/* Waits for the thread's execve(2) (sent_replies.h). */
enum proc_stack_call proc_stack_classify(pid_t thread);

#endif
