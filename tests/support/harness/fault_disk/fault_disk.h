/*
 * Disk fault injection with LD_PRELOAD. Operations on files below one directory are executed on the
 * real files. In addition, the library records what would be left after a power cut.
 * `tests/support/harness/src/fault_disk` enables the faults and simulates the power cuts.
 *
 * FAULT_DISK_ROOT is the directory. FAULT_DISK_STATE is another one, which outlives the process:
 *
 *   control       `struct control`, shared with the tests
 *   names         all changes of file names, in order: see `names.c`
 *   files/<id>    the medium: the synced contents of a file. Ids are never reused
 *   marks/<id>    one byte for each page of a file: how it differs from the medium
 *   inodes/<n>    a symbolic link whose target is the id of the file with this inode number
 */
#ifndef FAULT_DISK_H
#define FAULT_DISK_H

#define _GNU_SOURCE
#include <limits.h>
#include <pthread.h>
#include <stdint.h>
#include <sys/stat.h>
#include <sys/types.h>

#define PAGE_BYTES 4096
/* Number of marks, one for each page: the maximum file size is 4 GiB. */
#define MARK_COUNT (1 << 20)
#define RULE_COUNT 8
#define HEAL_POLL_INTERVAL_MS 20

/* How a page differs from the medium. The values are flags. */
enum {
    /* Written since the last sync. A power cut may keep or lose it. */
    WRITTEN = 1,
    /* Truncated: contains zeros after the next sync, unless it is written again. */
    CUT_OFF = 2,
    /* Its sync failed. It stays readable until a power cut, but no later sync writes it (as on
     * Linux). */
    LOST = 4,
    /* It has been on the medium before. */
    PLACED = 8,
    /* Its first sync failed. The file system considers its block unused (as on ext4). After a
     * power cut it contains zeros, whatever is written and synced, until the file gets another
     * block there. */
    UNUSABLE = 16,
};

enum operation { NO_OPERATION, SYNC, WRITE, SHORT_WRITE, READ };

/* A fault. The tests write it as bytes (`tests/support/harness/src/fault_disk/control.rs`): little endian, no
 * padding. */
struct rule {
    /* An `enum operation`. The tests write this field last. */
    uint32_t operation;
    /* The errno of the failing call; 0 if it is only delayed. */
    uint32_t error;
    /* Number of calls to skip, then number of calls to affect. */
    uint64_t skipped;
    uint64_t times;
    uint64_t delay_ms;
    /* Number of matching calls so far. */
    uint64_t seen;
    /* A part of the path; empty for all files. */
    char path[88];
};

struct control {
    /* Number of bytes of `names` that are durable. */
    uint64_t names_synced;
    uint64_t next_id;
    /* Space used by files below the root, its limit (0: unlimited), and the space used by other
     * files. */
    int64_t used_bytes;
    int64_t capacity_bytes;
    int64_t foreign_bytes;
    /* Number of calls so far. */
    uint64_t syncs;
    uint64_t writes;
    /* Not 0 if the limit is a user quota, which `statfs` does not report. */
    uint64_t is_quota;
    struct rule rules[RULE_COUNT];
    /* How often the tests have removed each rule. A removal ends the rule's delays in progress. */
    uint64_t removals[RULE_COUNT];
    /* See `clock.c`. */
    int64_t clock_ahead_seconds;
};

/* An opened file below the root. */
struct file {
    struct file *next;
    ino_t inode;
    uint64_t id;
    /* Held while pages are changed or copied to the medium. */
    pthread_mutex_t lock;
    /* nullptr for directories, and for files without a name, which are lost after a power cut. */
    unsigned char *marks;
    /* The share of this file in `used_bytes`. */
    int64_t bytes;
};

#pragma GCC visibility push(hidden)

/* nullptr if the process does not use a faulty disk. */
extern struct control *control;
extern int state_dir;
extern char root[PATH_MAX];

[[noreturn]] void fatal(const char *what, const char *path);
int raw_open(int dir, const char *path, int flags, mode_t mode);
int raw_close(int fd);

/* files.c */
struct file *find_file(int fd);
struct file *register_file(int fd, const char *path, uint64_t id);
void bind_inode(ino_t inode, uint64_t id);
void remove_if_gone(ino_t inode, int64_t bytes);
void mark_pages(struct file *file, int64_t from, int64_t to, unsigned char how);
void mark_freed(struct file *file, int64_t from, int64_t to);
void copy_to_medium(struct file *file, int fd);
void lose_pages(struct file *file);
void count_bytes(struct file *file, int fd);
int64_t free_bytes(void);
int64_t writable_bytes(int fd, int64_t from, int64_t length);
uint64_t id_of_inode(ino_t inode, const char *path);

/* names.c */
extern pthread_mutex_t names_lock;
bool path_below_root(int dir, const char *path, char *relative);
void begin_name_change(char kind, uint64_t id, const char *path, const char *target);
void end_name_change(bool done);
void names_are_durable(void);
void forget_medium(uint64_t id);
void load_state(void);

#pragma GCC visibility pop

#endif
