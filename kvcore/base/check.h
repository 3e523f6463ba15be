/* CHECK asserts an internal invariant; never use it to validate input. It stays enabled in release builds, because
 * continuing with a broken invariant can lose data, while aborting costs only a restart.
 */
#ifndef KV_BASE_CHECK_H
#define KV_BASE_CHECK_H

#define CHECK(condition)                                                                                               \
    do {                                                                                                               \
        if (__builtin_expect(!(condition), 0))                                                                         \
            check_failed(#condition, __FILE__, __LINE__);                                                              \
    } while (0)

/* Logs the failed condition and its source location, then aborts. */
[[noreturn]] void check_failed(const char *condition, const char *file, int line) __attribute__((cold));

#endif
