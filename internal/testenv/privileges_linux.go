package testenv

import (
	"errors"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

var (
	errOrdinaryUser  = errors.New("this user has none; run `sudo env \"PATH=$PATH\" make test`")
	errConfined      = errors.New("this container withholds some; start it with `docker run --privileged`")
	errUserNamespace = errors.New("a user namespace limits them; run `make test` as root outside it, or in a VM")
)

// InUserNamespace reports whether this process is in a user namespace other than the machine's own.
func InUserNamespace() bool {
	uids, err := os.ReadFile("/proc/self/uid_map")
	return err == nil && !slices.Equal(strings.Fields(string(uids)), []string{"0", "0", "4294967295"})
}

// lackOfRoot returns why the tests cannot do all that root can, with the remedy.
func lackOfRoot() error {
	if err := lackOfNamespaces(); err != nil {
		return err
	}
	isComplete := !InUserNamespace() && hasCapabilities(unix.CAP_CHOWN, unix.CAP_DAC_OVERRIDE, unix.CAP_KILL,
		unix.CAP_SETGID, unix.CAP_SETUID, unix.CAP_SYS_CHROOT, unix.CAP_SYS_PTRACE)
	if !isComplete || os.Geteuid() != 0 { // the daemon checks its user ID
		return confinement()
	}
	return nil
}

// lackOfNamespaces tries them, because seccomp and AppArmor can forbid what the capabilities allow.
var lackOfNamespaces = sync.OnceValue(func() error {
	trial := exec.Command("/bin/sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward")
	trial.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNET | unix.CLONE_NEWNS}
	isAllowed := hasCapabilities(unix.CAP_SYS_ADMIN, unix.CAP_NET_ADMIN, unix.CAP_NET_RAW) &&
		ownsNamespace("net") && ownsNamespace("mnt") && trial.Run() == nil
	if !isAllowed {
		return confinement()
	}
	return nil
})

// confinement names what withholds a privilege from this process.
func confinement() error {
	switch {
	case InUserNamespace():
		return errUserNamespace
	case os.Geteuid() != 0:
		return errOrdinaryUser
	}
	return errConfined
}

func hasCapabilities(wanted ...int) bool {
	var sets [2]unix.CapUserData
	if unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0]) != nil {
		return false
	}
	return !slices.ContainsFunc(wanted, func(c int) bool { return sets[c/32].Effective&(1<<(c%32)) == 0 })
}

// ownsNamespace reports whether this process's capabilities apply to one of its current namespaces.
// The kernel refuses to name an owner outside the caller's user namespace; see ioctl_nsfs(2).
func ownsNamespace(kind string) bool {
	ns, err := os.Open("/proc/self/ns/" + kind)
	if err != nil {
		return false
	}
	defer ns.Close()

	owner, err := unix.IoctlRetInt(int(ns.Fd()), unix.NS_GET_USERNS)
	return err == nil && unix.Close(owner) == nil
}
