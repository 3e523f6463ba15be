/* The version of kvfs, shared by all of its programs. */
#ifndef KV_BASE_VERSION_H
#define KV_BASE_VERSION_H

/* The release number. `make deb` takes the packages' version from this line. */
#define KVFS_VERSION "0.7.0"

/* The release number and, in a build from git, the commit: "0.7.0+1a2b3c4d5e6f", with ".modified" after it if the
 * sources differed from that commit. */
extern const char version_full[];

/* The second line of --version with its newline, "commit 1a2b3c4d5e6f\n", or "" in a build without git. */
extern const char version_commit_line[];

#endif
