package compose

import (
	"bytes"
	"cmp"
	"context"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/heddle-net/heddle/overlay/local/sshdial"
)

// This file finds out what each of a project's files contributes. Compose prints only their merged model.

// Source is one of the files of a project.
type Source struct {
	Path      string                    // "-" for standard input
	Text      []byte                    // nil if it cannot be read
	documents []extensions              // none if it cannot be read
	hosts     map[string][]sshdial.Host // what it adds to the list of a service, or under "" to the project's
}

// readSources reads the files as far as it can. Compose has validated them, and some may be remote.
func (p *Project) readSources() {
	for _, path := range p.sourcePaths() {
		text := p.cli.Stdin
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
			text, _ = os.ReadFile(path)
		} else if path != "-" {
			text = nil
		}
		p.Files = append(p.Files, parseSource(path, text))
	}
}

func parseSource(path string, text []byte) Source {
	f := Source{Path: path, Text: text, hosts: map[string][]sshdial.Host{}}
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var node yaml.Node
		if decoder.Decode(&node) != nil {
			return f
		}
		var document extensions
		_ = node.Decode(&document) // it continues after a value such as !reset
		f.documents = append(f.documents, document)
	}
}

// sourcePaths follows Compose's rules for finding its files.
func (p *Project) sourcePaths() []string {
	if len(p.cli.Files) > 0 {
		return p.cli.Files
	}
	if list := p.variable("COMPOSE_FILE"); list != "" {
		return strings.Split(list, cmp.Or(p.variable("COMPOSE_PATH_SEPARATOR"), string(os.PathListSeparator)))
	}

	cwd, _ := os.Getwd()
	for up := range strings.Count(cwd, string(os.PathSeparator)) + 1 {
		dir := strings.Repeat("../", up)
		if main := firstIn(dir, "compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"); main != nil {
			return append(main,
				firstIn(dir, "compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml")...)
		}
	}
	return nil
}

// firstIn returns the path of the first file that exists, if any.
func firstIn(dir string, names ...string) []string {
	for _, name := range names {
		if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
			return []string{filepath.Join(dir, name)}
		}
	}
	return nil
}

// variable returns the first line of one of Compose's variables.
func (p *Project) variable(name string) string {
	_, rest, _ := strings.Cut("\n"+p.environment, "\n"+name+"=")
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

// countHosts returns the length of the file's list for a service, or for "" of its list for the project.
func (f Source) countHosts(service string) (count int) {
	for _, document := range f.documents {
		e := document.of(service)
		list := e.settings()["hosts"]
		if slices.Contains([]string{e.Value.Tag, list.Tag}, "!override") || slices.Contains([]string{e.Value.Tag, list.Tag}, "!reset") {
			count = 0
		}
		var entries []yaml.Node
		_ = list.Decode(&entries) // it may be absent or reset
		count += len(entries)
	}
	return count
}

// HasText reports whether one of the files contains a text.
func (p *Project) HasText(text string) bool {
	return slices.ContainsFunc(p.Files, func(f Source) bool { return bytes.Contains(f.Text, []byte(text)) })
}

// HasLayeredHosts reports whether several files list hosts for the whole project.
func (p *Project) HasLayeredHosts() bool {
	return len(slices.DeleteFunc(slices.Clone(p.Files), func(f Source) bool { return f.countHosts("") == 0 })) > 1
}

// attributeHosts divides each merged list among the files. Compose appends, unless a file has !override, so
// each file's entries are the last of those that remain.
func (p *Project) attributeHosts() {
	divide := func(key string, merged []sshdial.Host) {
		for _, f := range slices.Backward(p.Files) {
			earlier := max(0, len(merged)-f.countHosts(key))
			f.hosts[key], merged = merged[earlier:], merged[:earlier]
		}
	}

	divide("", p.Hosts)
	for name, s := range p.Services {
		divide(name, s.OwnHosts)
	}
}

// Spill says that a service runs on an earlier file's host, although a later file has other hosts for it.
type Spill struct {
	File    int  // the later one, in Project.Files
	IsNamed bool // that file has the host, but for other services
}

// SpillsOnto returns the spills onto one of the service's hosts.
func (s *Service) SpillsOnto(host sshdial.Host) (spills []Spill) {
	isNamed := false // by this file or a later one
	for i := len(s.project.Files) - 1; i > 0; i-- {
		lists := s.project.Files[i].hosts
		for _, list := range lists {
			isNamed = isNamed || slices.Contains(list, host)
		}

		switch own := lists[s.Name]; {
		case slices.Contains(own, host):
			return spills
		case len(own) > 0, len(lists[""]) > 0 && !isNamed:
			spills = append(spills, Spill{File: i, IsNamed: isNamed})
		}
	}
	return spills
}

// IsChangedBy reports whether the service would have other settings without one of the files.
func (s *Service) IsChangedBy(ctx context.Context, file int) bool {
	p, cli := s.project, s.project.cli
	cli.Flags, cli.Files = append(slices.Clone(cli.Flags), "--project-name="+p.Name), nil
	for i, f := range p.Files {
		if i != file {
			cli.Files = append(cli.Files, f.Path)
		}
	}

	without, err := read(ctx, cli, []string{s.Name})
	if err != nil || without.Services[s.Name] == nil { // the others are incomplete
		return slices.ContainsFunc(p.Files[file].documents, func(document extensions) bool {
			_, isMentioned := document.Services[s.Name]
			return isMentioned
		})
	}
	return !reflect.DeepEqual(s.resolved(), without.Services[s.Name].resolved())
}

// resolved returns the service's settings, and what they refer to.
func (s *Service) resolved() []any {
	all := []any{s.Settings, s.Mounted(), s.NetworkNames()}
	for _, ref := range s.Configs {
		all = append(all, s.project.Configs[ref.Source])
	}
	for _, ref := range s.Secrets {
		all = append(all, s.project.Secrets[ref.Source])
	}
	return all
}

// WasAmong reports whether a file may be among those in a container's label. Other clients have other directories.
func (p *Project) WasAmong(label string, file int) bool {
	base := func(path string) string { return path[strings.LastIndexAny(path, `/\`)+1:] }
	surplus := map[string]int{}
	for path := range strings.SplitSeq(label, ",") {
		surplus[base(path)]++
	}
	for _, f := range p.Files[:file+1] {
		surplus[base(f.Path)]--
	}
	return label == "" || surplus[base(p.Files[file].Path)] >= 0
}
