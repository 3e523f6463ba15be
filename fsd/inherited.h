/* The part of a mount's configuration that a successor cannot derive from its command line, as fields of a
 * KEEPER_MOUNTED. The working directory has changed by then, and a password may have come from a pipe. Does no I/O.
 */
#ifndef KV_FSD_INHERITED_H
#define KV_FSD_INHERITED_H

#include "fsd/keeper/keeper_message.h"
#include "fsd/options.h"

/* Replaces the message's flags and fields. */
void inherited_save(const struct options *options, const char *device, const char *pid_namespace,
                    struct keeper_message *message);

/* For a successor that has the command line of the first daemon. */
void inherited_restore(const struct keeper_message *message, struct options *options);

/* Returns -EINVAL if a daemon with these options and this PID namespace must not take the mount over. */
int inherited_check(const struct keeper_message *message, const struct options *options, const char *pid_namespace,
                    struct errmsg *errmsg);

#endif
