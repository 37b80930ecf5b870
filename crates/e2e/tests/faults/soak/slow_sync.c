// Preloaded into a service. While the file SLOW_SYNC_FILE exists, every sync takes as many
// milliseconds as that file says. Unlike a frozen file system, this leaves the process killable.
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { STEP_MS = 20 };

static long delay_ms(void) {
    long delay = 0;
    FILE *file = fopen(getenv("SLOW_SYNC_FILE"), "re");
    if (!file) return 0;
    if (fscanf(file, "%ld", &delay) != 1) delay = 0;
    fclose(file);
    return delay;
}

static int delayed(long call, int descriptor) {
    for (long waited = 0; waited < delay_ms(); waited += STEP_MS) usleep(STEP_MS * 1000);
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return delayed(SYS_fsync, descriptor); }
int fdatasync(int descriptor) { return delayed(SYS_fdatasync, descriptor); }
