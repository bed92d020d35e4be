//go:build linux

package doctor

import (
	"cmp"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// LinkManager is another service that manages network interfaces.
type LinkManager struct {
	Running bool
	Files   []File // its configuration files, in the order in which it reads them
}

// File is a configuration file.
type File struct{ Path, Text string }

// readLinkManagers returns the state and configuration of systemd-networkd and NetworkManager.
func readLinkManagers() (networkd, networkManager LinkManager) {
	running := processNames()

	networkd = LinkManager{
		Running: running["systemd-network"], // the kernel truncates process names to 15 bytes
		Files: readFiles(".network", "/lib/systemd/network", "/usr/lib/systemd/network",
			"/usr/local/lib/systemd/network", "/run/systemd/network", "/etc/systemd/network"),
	}
	slices.SortFunc(networkd.Files, func(a, b File) int {
		return strings.Compare(filepath.Base(a.Path), filepath.Base(b.Path))
	})

	networkManager = LinkManager{
		Running: running["NetworkManager"],
		Files: readFiles(".conf", "/usr/lib/NetworkManager/conf.d", "/run/NetworkManager/conf.d",
			"/etc/NetworkManager", "/etc/NetworkManager/conf.d"),
	}
	return networkd, networkManager
}

// readFiles reads the files with a suffix from dirs. A file overrides one of the same name in an
// earlier directory, so an empty file or a link to /dev/null masks it.
func readFiles(suffix string, dirs ...string) (files []File) {
	for _, dir := range dirs {
		paths, _ := filepath.Glob(dir + "/*" + suffix)
		for _, file := range paths {
			text, err := os.ReadFile(file)
			if err != nil {
				continue
			}
			files = slices.DeleteFunc(files, func(old File) bool {
				return filepath.Base(old.Path) == filepath.Base(file)
			})
			files = append(files, File{Path: file, Text: string(text)})
		}
	}
	return files
}

// processNames returns the names of the running processes, as truncated by the kernel.
func processNames() map[string]bool {
	names := map[string]bool{}
	files, _ := filepath.Glob("/proc/[0-9]*/comm")
	for _, file := range files {
		if name, err := os.ReadFile(file); err == nil {
			names[strings.TrimSpace(string(name))] = true
		}
	}
	return names
}

// linkPatterns returns the globs that match heddle's interfaces, plus link if it has a custom name.
func linkPatterns(link string) []string {
	patterns := []string{"hd-*", "heddle*"}
	if !slices.ContainsFunc(patterns, func(pattern string) bool { return glob(pattern, link) }) {
		patterns = append(patterns, link)
	}
	return patterns
}

// ownLinks returns the names of heddle's interfaces on the host, plus a sample name for each
// pattern.
func (h Host) ownLinks() []string { return append([]string{"hd-0", "heddle0"}, h.Links...) }

func networkd(h Host) findings {
	const name = "systemd-networkd"
	if !h.Networkd.Running {
		return finding(name, overlay.Good, "", "not running")
	}

	var unmanagedIn []string
	for _, link := range h.ownLinks() {
		// The first matching file applies.
		i := slices.IndexFunc(h.Networkd.Files, func(f File) bool { return parseINI(f.Text).matches(link) })
		if i < 0 {
			continue
		}

		file := h.Networkd.Files[i]
		if !isTrue(parseINI(file.Text).last("Link", "Unmanaged")) {
			fix := fmt.Sprintf(`printf '[Match]\nName=%s\n\n[Link]\nUnmanaged=yes\n' `+
				`> /etc/systemd/network/00-heddle.network && networkctl reload`,
				strings.Join(linkPatterns(link), " "))
			return finding(name, overlay.Problem, fix,
				"%s also matches heddle's interfaces, such as %s: networkd would overwrite their addresses and routes",
				file.Path, link)
		}
		unmanagedIn = append(unmanagedIn, path.Base(file.Path))
	}

	if len(unmanagedIn) == 0 {
		return finding(name, overlay.Good, "", "no .network file matches heddle's interfaces")
	}
	return finding(name, overlay.Good, "", "heddle's interfaces are marked as unmanaged in %s",
		overlay.Several(slices.Compact(unmanagedIn)))
}

// matches reports whether the [Match] section of a .network file matches a veth with the given name
// (systemd.network(5)). A section that is empty or has an unknown key matches nothing.
func (s settings) matches(link string) bool {
	properties := map[string]string{
		"Name": link, "OriginalName": link, "Type": "ether", "Kind": "veth", "Driver": "veth",
	}

	hasConditions := false
	for _, e := range s {
		if e.section != "Match" {
			continue
		}
		hasConditions = true
		if property, ok := properties[e.key]; !ok || !globListMatches(e.value, property) {
			return false
		}
	}
	return hasConditions
}

// globListMatches reports whether s matches a list of globs, which a leading "!" inverts. An empty
// list matches everything.
func globListMatches(list, s string) bool {
	patterns := strings.Fields(list)
	if len(patterns) == 0 {
		return true
	}

	var inverted bool
	patterns[0], inverted = strings.CutPrefix(patterns[0], "!")
	return slices.ContainsFunc(patterns, func(pattern string) bool { return glob(pattern, s) }) != inverted
}

func networkManager(h Host) findings {
	const name = "NetworkManager"
	if !h.NetworkManager.Running {
		return finding(name, overlay.Good, "", "not running")
	}

	for _, link := range h.ownLinks() {
		if isUnmanaged(h.NetworkManager.Files, link) {
			continue
		}
		fix := fmt.Sprintf(`printf '[device-heddle]\nmatch-device=interface-name:%s\nmanaged=0\n' `+
			`> /etc/NetworkManager/conf.d/heddle.conf && nmcli general reload`,
			strings.Join(linkPatterns(link), ";interface-name:"))
		return finding(name, overlay.Warning, fix,
			"heddle's interfaces, such as %s, are not marked as unmanaged: NetworkManager may assign addresses to them",
			link)
	}
	return finding(name, overlay.Good, "", "heddle's interfaces are marked as unmanaged")
}

// isUnmanaged reports whether NetworkManager ignores a veth with the given name, because of either
// the unmanaged-devices list merged from all files or a [device…] section.
func isUnmanaged(files []File, link string) bool {
	var unmanaged []string
	managed := ""
	for _, f := range files {
		s := parseINI(f.Text)
		for _, e := range s {
			if e.section != "keyfile" && e.section != "main" {
				continue
			}
			switch e.key {
			case "unmanaged-devices":
				unmanaged = splitDeviceList(e.value)
			case "unmanaged-devices+":
				unmanaged = append(unmanaged, splitDeviceList(e.value)...)
			}
		}
		managed = cmp.Or(s.managed(link), managed) // a later file takes precedence
	}

	return deviceListMatches(unmanaged, link) || managed != "" && !isTrue(managed)
}

// managed returns the "managed" value that a file's [device…] sections set for link, or "". The
// first matching section wins, and the plain [device] section comes last.
func (s settings) managed(link string) (fallback string) {
	for _, e := range s {
		if !strings.HasPrefix(e.section, "device") || e.key != "managed" {
			continue
		}
		devices := s.last(e.section, "match-device")
		if devices != "" && !deviceListMatches(splitDeviceList(devices), link) {
			continue
		}

		if e.section != "device" {
			return e.value
		}
		fallback = e.value
	}
	return fallback
}

func splitDeviceList(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ';' || r == ',' })
}

// deviceListMatches reports whether a device list (NetworkManager.conf(5)) matches a veth with the
// given name.
func deviceListMatches(specs []string, link string) bool {
	matches, onlyExceptions := false, true
	for _, spec := range specs {
		spec, isException := strings.CutPrefix(strings.TrimSpace(spec), "except:")
		onlyExceptions = onlyExceptions && isException
		if !deviceSpecMatches(spec, link) {
			continue
		}
		if isException {
			return false
		}
		matches = true
	}

	// A list of only exceptions matches all other devices.
	return matches || onlyExceptions && len(specs) > 0
}

func deviceSpecMatches(spec, link string) bool {
	kind, value, _ := strings.Cut(spec, ":")
	switch kind {
	case "*", link:
		return true
	case "interface-name":
		if name, isExact := strings.CutPrefix(value, "="); isExact {
			return name == link
		}
		return glob(strings.TrimPrefix(value, "~"), link)
	case "type", "driver":
		return value == "veth"
	}
	return false
}

func glob(pattern, s string) bool {
	ok, err := path.Match(pattern, s)
	return ok && err == nil
}
