/* Identifies the running kernel. Two processes with the same id run on the same host, even in different containers or
 * network namespaces.
 */
#ifndef KV_OS_HOST_ID_H
#define KV_OS_HOST_ID_H

#include <stdint.h>

/* Returns the Linux boot id (random(4)), 36 characters in a static buffer, or "" if the id cannot be read. */
const char *host_boot_id(void);
/* Returns the first 64 bits of the boot id, or 0 if the id cannot be read. */
uint64_t host_id(void);

#endif
