/* The handler runs in a damaged process. It allocates nothing, uses an alternate stack, and logs each frame before it
 * unwinds the next. If the handler crashes or blocks, the process ends by the original signal, with a partial report.
 *
 * A frame is logged as FILE+OFFSET, which addr2line(1) resolves. Rejected: backtrace(3), which loads a library at its
 * first call, and returns nothing if a damaged frame makes it crash.
 */
#include "kvcore/os/crash.h"

#include "kvcore/base/log.h"
#include "kvcore/base/version.h"

#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <link.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <unwind.h>

enum {
    FRAMES_MAX = 48,
    HANDLER_STACK_BYTES = 64 * 1024,
    NULL_PAGE_BYTES = 4096,
    REPORT_TIMEOUT_S = 2,
};

static const int crash_signals[] = {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT, SIGTRAP, SIGSYS};
enum { CRASH_SIGNALS = sizeof crash_signals / sizeof crash_signals[0] };

static char executable[PATH_MAX];
static _Atomic int first_signal;
static thread_local bool is_reporting;
static void (*_Atomic end_callback)(void *user);
static void *_Atomic end_user;

/* --- the report --- */

static void log_cause(const siginfo_t *info)
{
    char detail[48] = "";
    if (info->si_code == SI_USER && info->si_pid)
        snprintf(detail, sizeof detail, ", sent by process %d", info->si_pid);
    else if (info->si_signo == SIGSEGV && info->si_code == SEGV_MAPERR && (uintptr_t)info->si_addr < NULL_PAGE_BYTES)
        snprintf(detail, sizeof detail, ", at a null pointer");
    log_fatal("crash: version %s, process %d, signal SIG%s (%s)%s", version_full, getpid(),
              sigabbrev_np(info->si_signo), sigdescr_np(info->si_signo), detail);
    log_fatal("crash: please report these lines; see \"Crashes\" in the troubleshooting guide");
}

static void log_frame(int index, uintptr_t address)
{
    Dl_info symbol;
    struct link_map *file;
    if (!dladdr1((void *)address, &symbol, (void **)&file, RTLD_DL_LINKMAP)) {
        log_fatal("crash: #%d is not in any loaded file", index);
        return;
    }
    log_fatal("crash: #%d %s+0x%zx%s%s", index, basename(file->l_name[0] ? file->l_name : executable),
              (size_t)(address - file->l_addr), symbol.dli_sname ? " " : "", symbol.dli_sname ? symbol.dli_sname : "");
}

static _Unwind_Reason_Code on_frame(struct _Unwind_Context *frame, void *user)
{
    int *count = user, is_interrupted = 0;
    uintptr_t address = _Unwind_GetIPInfo(frame, &is_interrupted);
    /* The frames before the interrupted one are the handler's. A return address may belong to the next source line. */
    if (address && (*count || is_interrupted))
        log_frame((*count)++, is_interrupted ? address : address - 1);
    return *count < FRAMES_MAX ? _URC_NO_REASON : _URC_END_OF_STACK;
}

/* After a call through an invalid function pointer, the program counter has no unwind table. Moves it back into the
 * call instruction. */
static void undo_invalid_call(mcontext_t *registers, uintptr_t fault_address)
{
#if defined(__x86_64__)
    if ((uintptr_t)registers->gregs[REG_RIP] == fault_address) {
        registers->gregs[REG_RIP] = *(const greg_t *)registers->gregs[REG_RSP] - 1;
        registers->gregs[REG_RSP] += sizeof(greg_t);
    }
#elif defined(__aarch64__)
    if (registers->pc == fault_address)
        registers->pc = registers->regs[30] - 4;
#else
    (void)registers, (void)fault_address;
#endif
}

static void log_stack(const siginfo_t *info, ucontext_t *context)
{
    const mcontext_t original = context->uc_mcontext;
    int count = 0;
    if (info->si_signo == SIGSEGV && info->si_code > 0)
        undo_invalid_call(&context->uc_mcontext, (uintptr_t)info->si_addr);
    _Unwind_Backtrace(on_frame, &count);
    context->uc_mcontext = original; /* for the core dump */
}

/* --- signals --- */

static void unblock(int number)
{
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, number);
    pthread_sigmask(SIG_UNBLOCK, &set, NULL);
}

static void unblock_crash_signals(void)
{
    for (int i = 0; i < CRASH_SIGNALS; i++)
        unblock(crash_signals[i]);
}

[[noreturn]] static void end_process(int unused)
{
    (void)unused;
    void (*on_end)(void *user) = atomic_exchange(&end_callback, NULL); /* the callback may crash or block too */
    if (on_end)
        on_end(end_user);
    signal(first_signal, SIG_DFL);
    unblock(first_signal);
    raise(first_signal);
    _exit(128 + first_signal); /* the kernel discards the signal for the first process of a container */
}

static _Atomic unsigned *_Atomic shared_flag;

void crash_set_flag(_Atomic unsigned *flag) { shared_flag = flag; }

static void on_crash(int number, siginfo_t *info, void *context)
{
    if (is_reporting)
        end_process(0);
    /* If several threads crash, the first one reports and ends the process. */
    while (!atomic_compare_exchange_strong(&first_signal, &(int){0}, number))
        pause();
    is_reporting = true;
    if (shared_flag)
        *shared_flag = 1;
    signal(SIGALRM, end_process);
    alarm(REPORT_TIMEOUT_S);
    unblock(SIGALRM);
    unblock_crash_signals();
    log_cause(info);
    log_stack(info, context);
    end_process(0);
}

static void install_handler(int number, bool overrides_ignored)
{
    struct sigaction action = {.sa_sigaction = on_crash, .sa_flags = SA_SIGINFO | SA_ONSTACK}, previous;
    sigfillset(&action.sa_mask); /* the timer of a script would jump out of the handler */
    sigaction(number, NULL, &previous);
    if (previous.sa_handler == SIG_DFL || (overrides_ignored && previous.sa_handler == SIG_IGN))
        sigaction(number, &action, NULL);
}

void crash_set_callback(void (*on_end)(void *user), void *user)
{
    static const int other_core_signals[] = {SIGQUIT, SIGXCPU, SIGXFSZ};
    end_callback = NULL;
    if (!on_end)
        return;
    end_user = user;
    end_callback = on_end;
    for (size_t i = 0; i < sizeof other_core_signals / sizeof *other_core_signals; i++)
        install_handler(other_core_signals[i], false);
}

void crash_init(const char *name)
{
    static char stack[HANDLER_STACK_BYTES];
    log_open(name, LOG_LEVEL_INFO);
    if (readlink("/proc/self/exe", executable, sizeof executable - 1) < 0)
        snprintf(executable, sizeof executable, "%s", name);
    sigaltstack(&(stack_t){.ss_sp = stack, .ss_size = sizeof stack}, NULL);
    for (int i = 0; i < CRASH_SIGNALS; i++)
        install_handler(crash_signals[i], true);
    unblock_crash_signals();
}

/* --- other threads --- */

struct thread_start {
    void *(*function)(void *);
    void *argument;
};

/* The alternate stack is the outermost part of the thread's own stack, which an overflow leaves intact. */
static void *run_thread(void *argument)
{
    char stack[HANDLER_STACK_BYTES];
    struct thread_start start = *(struct thread_start *)argument;
    stack_t previous;
    free(argument);
    sigaltstack(&(stack_t){.ss_sp = stack, .ss_size = sizeof stack}, &previous);
    unblock_crash_signals();
    void *result = start.function(start.argument);
    sigaltstack(&previous, NULL);
    return result;
}

/* Interposes on glibc's function, because a thread inherits no alternate stack, and libuv's thread pool has no hook for
 * the start of a thread. Weak, so that the definition of a statically linked sanitizer takes precedence. */
__attribute__((weak)) int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*function)(void *),
                                         void *argument)
{
    typeof(pthread_create) *create;
    *(void **)&create = dlsym(RTLD_NEXT, "pthread_create");
    struct thread_start *start = malloc(sizeof *start);
    if (!start)
        return EAGAIN;
    *start = (struct thread_start){function, argument};
    int rc = create(thread, attributes, run_thread, start);
    if (rc)
        free(start);
    return rc;
}
