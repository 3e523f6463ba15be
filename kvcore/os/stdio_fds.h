/* Ensures that file descriptors 0, 1 and 2 are open, so that no socket or data file gets one of these numbers and
 * receives the program's output.
 */
#ifndef KV_OS_STDIO_FDS_H
#define KV_OS_STDIO_FDS_H

/* Call this before opening any file. If the program was started with one of these descriptors closed, the next socket,
 * log or FUSE device would reuse the number and receive the program's output. Each closed descriptor is therefore
 * opened on /dev/null in the opposite direction, so that using it still fails. Exits if /dev/null cannot be opened. */
void stdio_fds_ensure_open(void);

#endif
