//go:build linux

package vm_test

import (
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

// A container has no access to this machine's settings, devices or network. The test only inspects
// the container, because a successful attempt would do harm.
//
//heddle:tier systemd
func TestContainerIsIsolated(t *testing.T) {
	env := systemdCluster(t)
	for line, want := range map[string]string{
		"findmnt -n -o VFS-OPTIONS -T /proc/sys/kernel/panic | cut -c1-2": "ro",
		"findmnt -n -o VFS-OPTIONS -T /sys/kernel | cut -c1-2":            "ro",
		"find /dev -type b -o -name 'rtc*' -o -name kmsg -o -name mem":    "",
		"! ping -c 1 -W 1 192.168.77.254 >/dev/null && echo no gateway":   "no gateway",
		"grep ^0: /proc/1/cgroup":                                         "0::/init.scope",
	} {
		if got := env.run(env.manager, "sh", "-c", line); got != want {
			t.Errorf("%s printed %q, want %q", line, got, want)
		}
	}

	set, err := strconv.ParseUint(env.run(env.manager, "sed", "-n", "s/^CapBnd://p", "/proc/1/status"), 16, 64)
	if err != nil {
		t.Fatal(err)
	}
	const forbidden = 1<<unix.CAP_SYS_TIME | 1<<unix.CAP_SYS_MODULE | 1<<unix.CAP_SYS_RAWIO | 1<<unix.CAP_SYS_BOOT | 1<<unix.CAP_MKNOD
	if set&forbidden != 0 {
		t.Errorf("systemd has the capabilities %#x, which it must lack", set&forbidden)
	}
}
