/* Loaded into the server with LD_PRELOAD, in the role of an attacker's code. Each thread that gets a
 * name tries three things, and prints their error numbers. */

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <unistd.h>

/* Older headers lack it. */
#define LANDLOCK_CREATE_RULESET 444

static int try_open(const char *variable, int flags)
{
    int fd = open(getenv(variable), flags);
    return fd < 0 ? errno : close(fd);
}

int pthread_setname_np(pthread_t thread, const char *name)
{
    char *program[] = {getenv("PROBE_PROGRAM"), nullptr};
    dprintf(2, "probe %s: read=%d write=%d execute=%d\n", name, try_open("PROBE_READ", O_RDONLY),
            try_open("PROBE_WRITE", O_WRONLY),
            posix_spawn(nullptr, program[0], nullptr, nullptr, program, program + 1));
    return pthread_equal(thread, pthread_self()) ? prctl(PR_SET_NAME, name) : 0;
}

__attribute__((constructor)) static void hide_landlock(void)
{
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, LANDLOCK_CREATE_RULESET, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | ENOSYS),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof steps / sizeof *steps, steps};
    if (getenv("PROBE_HIDE_LANDLOCK") != nullptr) {
        prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
        prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter);
    }
}
