package netavark

import (
	"cmp"
	"fmt"
	"io/fs"
	"net/netip"
	"path"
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

// The distance from the plugin to Podman in the process tree.
const (
	fromCreate = 1
	fromSetup  = 2 // Podman runs netavark, which runs the plugin
)

// podmanHasFlag reports whether the command line of the calling Podman has a flag. It is false for
// requests through Podman's API.
func podmanHasFlag(p plugin.Process, distance int, flag string) bool {
	pid := "self"
	for range distance {
		_, rest, _ := strings.Cut(readFile(p, "/proc/"+pid+"/status"), "\nPPid:\t")
		if pid, _, _ = strings.Cut(rest, "\n"); pid == "" {
			return false
		}
	}

	args := strings.Split(readFile(p, "/proc/"+pid+"/cmdline"), "\x00")
	return slices.ContainsFunc(args, func(arg string) bool { return arg == flag || strings.HasPrefix(arg, flag+"=") })
}

// configFiles returns the files of containers.conf(5) in the order in which Podman reads them.
func configFiles(p plugin.Process) []string {
	override := p.Env("CONTAINERS_CONF_OVERRIDE")
	if only := p.Env("CONTAINERS_CONF"); only != "" {
		return []string{only, override}
	}

	files := []string{"/usr/share/containers/containers.conf"}
	userDir := cmp.Or(p.Env("XDG_CONFIG_HOME"), path.Join(cmp.Or(p.Env("HOME"), "/root"), ".config"))
	for _, dir := range []string{"/etc", userDir} {
		main := path.Join(dir, "containers/containers.conf")
		files = append(files, main)

		dropIns, _ := fs.Glob(p.Root, strings.TrimPrefix(main, "/")+".d/*.conf")
		for _, name := range dropIns {
			files = append(files, "/"+name)
		}
	}
	return append(files, override)
}

// configuredServers returns the value of dns_servers in containers.conf.
func configuredServers(p plugin.Process) (servers []netip.Addr) {
	appends := false // once set, it also applies to later files
	for _, name := range configFiles(p) {
		text := readFile(p, name)
		if !strings.Contains(text, "dns_servers") {
			continue
		}

		var config struct {
			Containers struct {
				Servers []any `toml:"dns_servers"`
			}
		}
		if _, err := tomlfile.Decode(text, &config); err != nil {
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
