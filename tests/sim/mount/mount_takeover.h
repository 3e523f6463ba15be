/* A script that uses each kind of state that a daemon inherits: open, unlinked and locked files, waiting lock requests,
 * cached names and pages, and buffered changes. With an odd seed, the mount has the option writeback.
 *
 * A run is the same up to mount_options.kill_step, so counting that up kills the daemon at every step of its journal.
 * Without it, the run forces one of four races, and has a random kill or upgrade in most parts of the script.
 * The server sometimes restarts as well.
 */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_TAKEOVER_H
#define KV_TESTS_SIM_MOUNT_MOUNT_TAKEOVER_H

void takeover_run(void);

#endif
