//go:build linux

package vm

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Program is the path of the calling program inside the hosts.
const Program = "/usr/local/lib/heddle-lab/program"

// diskSize is in bytes. Unwritten blocks use no memory.
const diskSize = 1 << 30

const agentUnit = `[Unit]
Description=runs commands for the lab
DefaultDependencies=no

[Service]
ExecStart=` + Program + ` ` + agentArg + `
Restart=always
Environment=HOME=/root LANG=C.UTF-8

[Install]
WantedBy=sysinit.target
`

// underlayConfig configures the NIC. Without KeepConfiguration=, networkd removes the addresses for
// about 50 ms each time it starts. There are no router advertisements here, and networkd would
// solicit them for 12 seconds before reporting the host online.
const underlayConfig = `[Match]
MACAddress=%s

[Network]
Address=%s
Address=%s
Gateway=%s
KeepConfiguration=static
IPv6AcceptRA=no
`

// stageDisk lays out a disk under dir. "upper" is the overlay on the shared root file system, and
// "state" becomes /var/lib/heddle, on plain ext4.
func stageDisk(dir, agent string) error {
	for _, d := range []string{
		"work", "state", "upper/etc/systemd/network",
		"upper/etc/systemd/system/sysinit.target.wants",
		"upper/var/lib/dpkg/info", "upper/var/lib/dpkg/updates",
	} {
		if err := os.MkdirAll(filepath.Join(dir, d), 0o755); err != nil {
			return err
		}
	}
	upper := filepath.Join(dir, "upper")
	// Start with an empty dpkg database.
	if err := os.WriteFile(upper+"/var/lib/dpkg/status", nil, 0o644); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(upper+Program), 0o755); err != nil {
		return err
	}
	if err := copyFile(upper+Program, agent); err != nil {
		return err
	}
	units := upper + "/etc/systemd/system"
	if err := os.WriteFile(units+"/lab-agent.service", []byte(agentUnit), 0o644); err != nil {
		return err
	}
	return os.Symlink("../lab-agent.service", units+"/sysinit.target.wants/lab-agent.service")
}

// createDisk adds the host's own files to dir and creates its disk from dir.
func (h *Host) createDisk(ctx context.Context, dir string, cfg Config) (err error) {
	if err := h.stageIdentity(dir, cfg.Hosts); err != nil {
		return err
	}
	if cfg.Containers {
		h.container, err = newContainer(ctx, dir)
	} else {
		h.disk, err = newDisk(ctx, dir, h)
	}
	return err
}

func (h *Host) removeDisk() error {
	if h.container != nil {
		return os.RemoveAll(h.container.dir)
	}
	h.disk.Close()
	return nil
}

// stageIdentity writes the host's name and addresses, and the names of the other hosts.
func (h *Host) stageIdentity(dir string, hosts int) error {
	names := "127.0.0.1 localhost\n::1 localhost\n"
	for i := range hosts {
		names += fmt.Sprintf("%s n%d\n", addr4(i+1).Addr(), i+1)
	}
	for file, text := range map[string]string{
		"hostname":    h.Name() + "\n",
		"hosts":       names,
		"resolv.conf": "",
		"machine-id":  fmt.Sprintf("%032x\n", h.n),
		"systemd/network/20-underlay.network": fmt.Sprintf(underlayConfig, h.mac(), addr4(h.n),
			addr6(h.n), addr4(254).Addr()),
	} {
		if err := os.WriteFile(
			filepath.Join(dir, "upper/etc", file), []byte(text), 0o644,
		); err != nil {
			return err
		}
	}
	return nil
}

// newDisk creates a file system from dir, as an in-memory file.
func newDisk(ctx context.Context, dir string, h *Host) (*os.File, error) {
	fd, err := unix.MemfdCreate("disk of "+h.Name(), unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	f := os.NewFile(uintptr(fd), "disk of "+h.Name())
	if err := f.Truncate(diskSize); err != nil {
		f.Close()
		return nil, err
	}
	cmd := exec.CommandContext(ctx, "mke2fs", "-q", "-F", "-t", "ext4", "-d", dir,
		"/proc/self/fd/3")
	cmd.ExtraFiles = []*os.File{f}
	if _, err := output(cmd); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

func copyFile(to, from string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_WRONLY, 0o755)
	if err != nil {
		return err
	}
	if _, err = io.Copy(out, in); err != nil {
		out.Close()
		return err
	}
	return out.Close()
}
