package netavark

import (
	"context"
	"fmt"
	"io/fs"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/tomlfile"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// This file reads the settings that Podman does not pass to plugins.

// readFile returns the contents of a file of the host, or "" if it cannot be read.
func readFile(p plugin.Process, name string) string {
	name, _ = filepath.Abs(name)
	b, _ := fs.ReadFile(p.Root, strings.TrimPrefix(name, "/"))
	return string(b)
}

// hostIdentity returns a text that differs between hosts, or "".
func hostIdentity(p plugin.Process) string {
	return readFile(p, "/etc/machine-id") + readFile(p, "/proc/sys/kernel/hostname")
}

// processStatus returns a field of a process's status, or "".
func processStatus(p plugin.Process, pid, field string) string {
	_, rest, _ := strings.Cut("\n"+readFile(p, "/proc/"+pid+"/status"), "\n"+field+":\t")
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

// podmanPID returns the ID of the calling Podman, or "". Podman runs the plugin through netavark,
// except that versions before 6 run create directly.
func podmanPID(p plugin.Process) string {
	parent := processStatus(p, "self", "PPid")
	if strings.Contains(processStatus(p, parent, "Name"), "netavark") {
		return processStatus(p, parent, "PPid")
	}
	return parent
}

// podmanHasFlag reports whether the command line of the calling Podman has a flag. It is false for
// requests through Podman's API.
func podmanHasFlag(p plugin.Process, flag string) bool {
	pid := podmanPID(p)
	if pid == "" {
		return false
	}

	args := strings.Split(readFile(p, "/proc/"+pid+"/cmdline"), "\x00")
	return slices.ContainsFunc(args, func(arg string) bool { return arg == flag || strings.HasPrefix(arg, flag+"=") })
}

// podmanMajorVersion asks the calling Podman for its version, which a request does not show.
func podmanMajorVersion(ctx context.Context, p plugin.Process) (major int, _ error) {
	pid := podmanPID(p)
	if name := processStatus(p, pid, "Name"); !strings.Contains(name, "podman") {
		return 0, fmt.Errorf("the caller is %q", name)
	}

	out, err := exec.CommandContext(ctx, "/proc/"+pid+"/exe", "--version").Output()
	if err != nil {
		return 0, err
	}
	_, version, _ := strings.Cut(string(out), " version ")
	_, err = fmt.Sscanf(version, "%d.", &major)
	return major, err
}

// configuredServers returns the value of dns_servers in containers.conf.
func configuredServers(ctx context.Context, p plugin.Process) (servers []netip.Addr) {
	isPodman6 := func() bool {
		major, err := podmanMajorVersion(ctx, p)
		if err != nil {
			p.Warn(fmt.Sprintf(
				"reading dns_servers as Podman 5 does, because Podman's version is unknown (%v); set it only in /etc/containers/containers.conf.d, which all versions read",
				err))
		}
		return major >= 6
	}

	appends := false // once set, it also applies to later files
	for _, name := range configFiles(p, "dns_servers", isPodman6) {
		var config struct {
			Containers struct {
				Servers []any `toml:"dns_servers"`
			}
		}
		if _, err := tomlfile.Decode(readFile(p, name), &config); err != nil {
			p.Warn(fmt.Sprintf("ignoring dns_servers in %s: %v", name, err))
			continue
		}
		if config.Containers.Servers == nil {
			continue
		}

		var listed []netip.Addr
		for _, item := range config.Containers.Servers {
			if attributes, ok := item.(map[string]any); ok {
				appends = attributes["append"] == true
			} else if ip, err := netip.ParseAddr(fmt.Sprint(item)); err == nil { // it may be "none"
				listed = append(listed, ip.Unmap())
			}
		}
		if !appends {
			servers = nil
		}
		servers = append(servers, listed...)
	}
	return servers
}
