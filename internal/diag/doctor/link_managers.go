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

// Manager is another program that manages links.
type Manager struct {
	Running bool
	Files   []File // of its configuration, in the order in which it reads them
}

// File is a file of settings.
type File struct{ Path, Text string }

// readFiles reads configuration out of directories, of which a later one's file takes the place of
// one with its name. One that is empty, or a link to /dev/null, only does that.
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

// programs are the names of what runs here, as far as the kernel keeps them.
func programs() map[string]bool {
	out := map[string]bool{}
	files, _ := filepath.Glob("/proc/[0-9]*/comm")
	for _, f := range files {
		if b, err := os.ReadFile(f); err == nil {
			out[strings.TrimSpace(string(b))] = true
		}
	}
	return out
}

// patterns are those of heddle's links, with a link that a workload has given another name.
func patterns(link string) []string {
	p := []string{"hd-*", "heddle*"}
	if !slices.ContainsFunc(p, func(g string) bool { return glob(g, link) }) {
		p = append(p, link)
	}
	return p
}

// ours are names of heddle's links among the host's: those that are there, and one of each kind.
func (h Host) ours() []string { return append([]string{"hd-0", "heddle0"}, h.Links...) }

func networkd(h Host) findings {
	const name = "systemd-networkd"
	if !h.Networkd.Running {
		return finding(name, overlay.Good, "", "does not run")
	}
	var left []string
	for _, link := range h.ours() {
		for _, f := range h.Networkd.Files {
			s := parse(f.Text)
			if !s.takes(link) {
				continue
			}
			if on(s.last("Link", "Unmanaged")) {
				left = append(left, path.Base(f.Path))
			} else {
				return finding(name, overlay.Problem,
					fmt.Sprintf(
						`printf '[Match]\nName=%s\n\n[Link]\nUnmanaged=yes\n' `+
							`> /etc/systemd/network/00-heddle.network && networkctl reload`,
						strings.Join(patterns(link), " ")),
					"%s is for heddle's links too, such as %s: networkd would set their addresses and routes", f.Path, link)
			}
			break // the first that matches counts
		}
	}
	if len(left) == 0 {
		return finding(name, overlay.Good, "",
			"no .network file matches heddle's links, so that it leaves them alone")
	}
	return finding(name, overlay.Good, "", "leaves heddle's links alone by %s",
		overlay.Several(slices.Compact(left)))
}

// takes says whether the [Match] section of a .network file is seen to match a veth of that name
// (systemd.network(5)). A key that is not known here matches none, and no key either.
func (s settings) takes(link string) bool {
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
	if !h.NetMan.Running {
		return finding(name, overlay.Good, "", "does not run")
	}
	for _, link := range h.ours() {
		if !leftAlone(h.NetMan.Files, link) {
			return finding(name, overlay.Warning,
				fmt.Sprintf(
					`printf '[device-heddle]\nmatch-device=interface-name:%s\nmanaged=0\n' `+
						`> /etc/NetworkManager/conf.d/heddle.conf && nmcli general reload`,
					strings.Join(patterns(link), ";interface-name:")),
				"it runs and is not told to leave heddle's links alone, such as %s: it may set addresses on them", link)
		}
	}
	return finding(name, overlay.Good, "", "leaves heddle's links alone")
}

// leftAlone says whether NetworkManager leaves a veth of that name alone, by a list of devices that
// all files make together, or by a [device…] section.
func leftAlone(files []File, link string) bool {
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
		managed = cmp.Or(s.managed(link), managed) // a later file counts before
	}
	return specMatches(unmanaged, link) || managed != "" && !on(managed)
}

// managed is what a file's [device…] sections say of a link, or "": the first that matches and
// says something, and [device] after the others.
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

// specMatches says whether a list of devices (NetworkManager.conf(5)) has a veth of that name.
func specMatches(specs []string, link string) bool {
	matches := len(specs) > 0 // a list of exceptions alone has all others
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

func on(value string) bool {
	return slices.Contains([]string{"1", "yes", "true", "on", "y", "t"}, strings.ToLower(value))
}

// settings are the lines of an ini file.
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

// last is the last value of a key in a section.
func (s settings) last(section, key string) (value string) {
	for _, e := range s {
		if e.section == section && e.key == key {
			value = e.value
		}
	}
	return value
}
