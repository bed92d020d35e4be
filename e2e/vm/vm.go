//go:build linux

// Package vm runs test hosts that boot Debian with systemd, connected by an in-process switch. A
// host is a virtual machine with Debian's kernel under qemu's CPU emulation, or a much faster
// container on the local kernel. The package creates no links or mounts on the local machine, and
// needs no package installed there but qemu.
//
// Programs that use it must call Main first, because the calling program is also the agent that
// runs commands in a host. Build it with CGO_ENABLED=0, so that it does not depend on the host's C
// library. The hosts are killed with the process that created them. The disks of virtual machines
// are anonymous files; Close removes those of containers.
package vm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"

	"github.com/heddle-net/heddle/e2e/lab"
)

// Config describes the machines to create.
type Config struct {
	Hosts  int                     // at most 200
	Memory int                     // MiB per host; default 1024
	Bare   bool                    // do not install heddle
	Files  func(root string) error // adds files to the hosts' root file system, staged at root

	Kernel      Kernel
	BootOptions map[string]string // the initial Host.BootOptions, by host name
	QemuOptions []string          // override the default ones, such as -cpu

	// Containers runs the hosts on this machine's kernel. They have no udev, and cannot set the
	// clock, create devices or load modules.
	Containers bool
	// Underlay, if set, replaces the switch: each container runs in the network namespace of that
	// lab's host of the same name, which a reboot does not reset.
	Underlay *lab.Lab
}

// Lab is a set of hosts and their switch.
type Lab struct {
	image  string
	kernel Kernel
	sw     *netSwitch
	hosts  []*Host
	cpu    lab.CPUMeter

	underlay *lab.Lab
}

// Missing describes what this machine lacks to run virtual machines, or returns "".
func Missing() string {
	if runtime.GOARCH != "amd64" {
		return "virtual machines require amd64"
	}
	for prog, pkg := range map[string]string{
		"qemu-system-x86_64": "qemu-system-x86", "mke2fs": "e2fsprogs", "dpkg-deb": "dpkg",
		"apt-get": "apt",
	} {
		if _, err := exec.LookPath(prog); err != nil {
			return fmt.Sprintf("%s is not installed; run apt-get install %s", prog, pkg)
		}
	}
	if os.Geteuid() != 0 {
		return "unpacking a root file system needs root"
	}
	return ""
}

// New boots the hosts and waits until systemd has finished starting on each. Unless cfg.Bare is
// set, heddle is installed with `make install` but not enabled.
func New(ctx context.Context, cfg Config) (*Lab, error) {
	if cfg.Memory == 0 {
		cfg.Memory = 1024
	}
	l := &Lab{kernel: cfg.Kernel, sw: newSwitch(), underlay: cfg.Underlay}
	err := l.prepare(ctx, cfg)
	if err == nil {
		err = each(l.hosts, func(h *Host) error { return h.Boot(ctx) })
	}
	if err != nil {
		return nil, fmt.Errorf("vm: %w", errors.Join(err, l.Close()))
	}
	return l, nil
}

// prepare builds the image and the hosts' disks.
func (l *Lab) prepare(ctx context.Context, cfg Config) error {
	repo, err := repoRoot()
	if err != nil {
		return err
	}
	if l.image, err = output(
		exec.CommandContext(ctx, filepath.Join(repo, "tools/vm-image.sh"), string(cfg.Kernel)),
	); err != nil {
		return fmt.Errorf("failed to build the image: %w", err)
	}
	root, err := os.MkdirTemp("", "heddle-vm-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(root)
	heddle, agent, err := cfg.Kernel.programs(repo)
	if err != nil {
		return err
	}
	if err := stageDisk(root, agent); err != nil {
		return err
	}
	if cfg.Underlay != nil { // networkd does not manage its links, and would wait in vain
		if err := os.Symlink(os.DevNull, root+"/upper/etc/systemd/system/systemd-networkd-wait-online.service"); err != nil {
			return err
		}
	}
	if !cfg.Bare { // install the existing build, as the other end-to-end tests use it too
		if _, err := output(exec.CommandContext(ctx,
			"make", "-s", "-C", repo, "install", "PROGRAM="+heddle, "DESTDIR="+filepath.Join(root, "upper"),
		)); err != nil {
			return err
		}
	}
	if cfg.Files != nil {
		if err := cfg.Files(filepath.Join(root, "upper")); err != nil {
			return err
		}
	}
	for i := range cfg.Hosts {
		h := &Host{lab: l, n: i + 1, memory: cfg.Memory}
		h.BootOptions, h.qemuOptions = cfg.BootOptions[h.Name()], cfg.QemuOptions
		if err := h.createDisk(ctx, root, cfg); err != nil {
			return fmt.Errorf("failed to create the disk of %s: %w", h.Name(), err)
		}
		l.hosts = append(l.hosts, h)
	}
	return nil
}

// Hosts returns all hosts in order.
func (l *Lab) Hosts() []*Host { return l.hosts }

// CPUMeter returns the meter of qemu and of the containers' processes, in all their boots.
func (l *Lab) CPUMeter() *lab.CPUMeter { return &l.cpu }

// Close powers off all hosts and releases their disks. It may be called more than once.
func (l *Lab) Close() error {
	err := each(l.hosts, (*Host).PowerOff)
	for _, h := range l.hosts {
		err = errors.Join(err, h.removeDisk())
	}
	return err
}

// repoRoot returns the directory that contains go.mod, at or above the working directory.
func repoRoot() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for ; dir != "/"; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir, nil
		}
	}
	return "", errors.New("the working directory is not in heddle's repository")
}

// output runs a local command and returns its standard output. Its standard error is passed
// through.
func output(cmd *exec.Cmd) (string, error) {
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w", filepath.Base(cmd.Path), err)
	}
	return strings.TrimSpace(string(out)), err
}

// each runs step for all hosts concurrently.
func each(hosts []*Host, step func(*Host) error) error {
	errs := make([]error, len(hosts))
	var wg sync.WaitGroup
	for i, h := range hosts {
		wg.Go(func() { errs[i] = step(h) })
	}
	wg.Wait()
	return errors.Join(errs...)
}
