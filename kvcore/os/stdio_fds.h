/* Makes sure that the descriptors 0, 1 and 2 are open. */
#ifndef KV_OS_STDIO_FDS_H
#define KV_OS_STDIO_FDS_H

/* Call it before anything else is opened. If the program was started with one of these descriptors closed, the next
 * socket, log or FUSE device would get its number, and messages would be written there. So /dev/null takes the closed
 * ones, opened in the wrong direction, so that reading or writing them stays an error. If /dev/null cannot be opened,
 * the program ends. */
void standard_open(void);

#endif
