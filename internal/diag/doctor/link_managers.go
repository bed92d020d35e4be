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

// Manager is another service that manages network interfaces.
type Manager struct {
	Running bool
	Files   []File // its configuration files, in the order in which it reads them
}

// File is a configuration file.
type File struct{ Path, Text string }

// readFiles reads the files with a suffix from dirs. A file overrides one of the same name in an
// earlier directory, so an empty file or a link to /dev/null masks it.
func readFiles(suffix string, dirs ...string) (out []File) {
	for _, dir := range dirs {
		files, _ := filepath.Glob(dir + "/*" + suffix)
		for _, f := range files {
			b, err := os.ReadFile(f)
			if err != nil {
				continue
			}
			out = slices.DeleteFunc(out, func(old File) bool {
				return filepath.Base(old.Path) == filepath.Base(f)
			})
			out = append(out, File{Path: f, Text: string(b)})
		}
	}
	return out
}

// processNames returns the names of the running processes, as truncated by the kernel.
func processNames() map[string]bool {
	out := map[string]bool{}
	files, _ := filepath.Glob("/proc/[0-9]*/comm")
	for _, f := range files {
		if b, err := os.ReadFile(f); err == nil {
			out[strings.TrimSpace(string(b))] = true
		}
	}
	return out
}

// patterns returns the globs that match heddle's interfaces, plus link if it has a custom name.
func patterns(link string) []string {
	p := []string{"hd-*", "heddle*"}
	if !slices.ContainsFunc(p, func(g string) bool { return glob(g, link) }) {
		p = append(p, link)
	}
	return p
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
		for _, f := range h.Networkd.Files {
			s := parse(f.Text)
			if !s.matches(link) {
				continue
			}
			if isTrue(s.last("Link", "Unmanaged")) {
				unmanagedIn = append(unmanagedIn, path.Base(f.Path))
			} else {
				return finding(name, overlay.Problem,
					fmt.Sprintf(
						`printf '[Match]\nName=%s\n\n[Link]\nUnmanaged=yes\n' `+
							`> /etc/systemd/network/00-heddle.network && networkctl reload`,
						strings.Join(patterns(link), " ")),
					"%s also matches heddle's interfaces, such as %s: networkd would overwrite their addresses and routes", f.Path, link)
			}
			break // the first matching file applies
		}
	}
	if len(unmanagedIn) == 0 {
		return finding(name, overlay.Good, "",
			"no .network file matches heddle's interfaces")
	}
	return finding(name, overlay.Good, "", "heddle's interfaces are marked as unmanaged in %s",
		overlay.Several(slices.Compact(unmanagedIn)))
}

// matches reports whether the [Match] section of a .network file matches a veth with the given name
// (systemd.network(5)). A section that is empty or has an unknown key matches nothing.
func (s settings) matches(link string) bool {
	found := false
	for _, e := range s {
		if e.section != "Match" {
			continue
		}
		found = true
		words := strings.Fields(e.value)
		negated := len(words) > 0 && strings.HasPrefix(words[0], "!")
		if negated {
			words[0] = words[0][1:]
		}
		of, known := map[string]string{
			"Name": link, "OriginalName": link, "Type": "ether", "Kind": "veth", "Driver": "veth",
		}[e.key]
		if !known || len(words) > 0 && slices.ContainsFunc(words, func(w string) bool {
			return glob(w, of)
		}) == negated {
			return false
		}
	}
	return found
}

func networkManager(h Host) findings {
	const name = "NetworkManager"
	if !h.NetworkManager.Running {
		return finding(name, overlay.Good, "", "not running")
	}
	for _, link := range h.ownLinks() {
		if !isUnmanaged(h.NetworkManager.Files, link) {
			return finding(name, overlay.Warning,
				fmt.Sprintf(
					`printf '[device-heddle]\nmatch-device=interface-name:%s\nmanaged=0\n' `+
						`> /etc/NetworkManager/conf.d/heddle.conf && nmcli general reload`,
					strings.Join(patterns(link), ";interface-name:")),
				"heddle's interfaces, such as %s, are not marked as unmanaged: NetworkManager may assign addresses to them", link)
		}
	}
	return finding(name, overlay.Good, "", "heddle's interfaces are marked as unmanaged")
}

// isUnmanaged reports whether NetworkManager ignores a veth with the given name, because of either
// the unmanaged-devices list merged from all files or a [device…] section.
func isUnmanaged(files []File, link string) bool {
	var unmanaged []string
	managed := ""
	for _, f := range files {
		s := parse(f.Text)
		for _, e := range s {
			switch {
			case e.section != "keyfile" && e.section != "main":
			case e.key == "unmanaged-devices":
				unmanaged = specs(e.value)
			case e.key == "unmanaged-devices+":
				unmanaged = append(unmanaged, specs(e.value)...)
			}
		}
		managed = cmp.Or(s.managed(link), managed) // a later file takes precedence
	}
	return specMatches(unmanaged, link) || managed != "" && !isTrue(managed)
}

// managed returns the "managed" value that a file's [device…] sections set for link, or "". The
// first matching section wins, and the plain [device] section comes last.
func (s settings) managed(link string) (last string) {
	for _, e := range s {
		if !strings.HasPrefix(e.section, "device") || e.key != "managed" {
			continue
		}
		if of := s.last(e.section, "match-device"); of != "" && !specMatches(specs(of), link) {
			continue
		}
		if e.section != "device" {
			return e.value
		}
		last = e.value
	}
	return last
}

func specs(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ';' || r == ',' })
}

// specMatches reports whether a device list (NetworkManager.conf(5)) matches a veth with the given
// name.
func specMatches(specs []string, link string) bool {
	matches := len(specs) > 0 // a list of only exceptions matches all other devices
	for _, spec := range specs {
		matches = matches && strings.HasPrefix(strings.TrimSpace(spec), "except:")
	}
	for _, spec := range specs {
		spec, except := strings.CutPrefix(strings.TrimSpace(spec), "except:")
		kind, of, _ := strings.Cut(spec, ":")
		hit := false
		switch kind {
		case "*", link:
			hit = true
		case "interface-name":
			hit = glob(strings.TrimPrefix(of, "~"), link)
			if exact, is := strings.CutPrefix(of, "="); is {
				hit = exact == link
			}
		case "type", "driver":
			hit = of == "veth"
		}
		if hit && except {
			return false
		}
		matches = matches || hit
	}
	return matches
}

func glob(pattern, s string) bool {
	ok, err := path.Match(pattern, s)
	return ok && err == nil
}

func isTrue(value string) bool {
	return slices.Contains([]string{"1", "yes", "true", "on", "y", "t"}, strings.ToLower(value))
}

// settings is a parsed INI file.
type settings []setting

type setting struct{ section, key, value string }

func parse(text string) (s settings) {
	section := ""
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		switch {
		case line == "" || line[0] == '#' || line[0] == ';':
		case line[0] == '[':
			section = strings.Trim(line, "[]")
		default:
			k, v, _ := strings.Cut(line, "=")
			s = append(s, setting{
				section, strings.TrimSpace(k), strings.Trim(strings.TrimSpace(v), `"`),
			})
		}
	}
	return s
}

// last returns the last value of a key in a section.
func (s settings) last(section, key string) (value string) {
	for _, e := range s {
		if e.section == section && e.key == key {
			value = e.value
		}
	}
	return value
}
