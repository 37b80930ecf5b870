// Preloaded into a service. It reports each sync and each positioned write to disk.py, which listens on the Unix
// socket POWER_DISK_SOCKET. A report is "OFFSET LENGTH THREAD" with the file's descriptor. A sync has the length 0.
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <unistd.h>

// Returns when the disk has handled the report.
static void report(int descriptor, long offset, long length) {
    char thread[16];
    prctl(PR_GET_NAME, thread);
    char text[64];
    struct iovec body = {text, snprintf(text, sizeof text, "%ld %ld %s", offset, length, thread)};
    _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof descriptor)] = {0};
    struct msghdr message = {.msg_iov = &body, .msg_iovlen = 1, .msg_control = control, .msg_controllen = sizeof control};
    struct cmsghdr *header = CMSG_FIRSTHDR(&message);
    *header = (struct cmsghdr){.cmsg_len = CMSG_LEN(sizeof descriptor), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS};
    memcpy(CMSG_DATA(header), &descriptor, sizeof descriptor);

    // The address is abstract, so it starts with a zero byte.
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    strncpy(address.sun_path + 1, getenv("POWER_DISK_SOCKET"), sizeof address.sun_path - 2);
    socklen_t address_length = sizeof address.sun_family + 1 + strlen(address.sun_path + 1);
    int disk = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (TEMP_FAILURE_RETRY(connect(disk, (struct sockaddr *)&address, address_length)) < 0) abort();
    if (TEMP_FAILURE_RETRY(sendmsg(disk, &message, 0)) < 0) abort();
    if (TEMP_FAILURE_RETRY(read(disk, text, 1)) != 1) abort();
    close(disk);
}

ssize_t pwrite64(int descriptor, const void *bytes, size_t length, off64_t offset) {
    ssize_t written = syscall(SYS_pwrite64, descriptor, bytes, length, offset);
    if (written > 0) report(descriptor, offset, written);
    return written;
}

int fsync(int descriptor) {
    report(descriptor, 0, 0);
    return 0;
}

int fdatasync(int descriptor) { return fsync(descriptor); }
