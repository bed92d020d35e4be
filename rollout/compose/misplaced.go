package compose

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/heddle-net/heddle/internal/spelling"
)

// warnAboutMisplacedHosts finds the lists of hosts that are not in an x-heddle of the model.
func (p *Project) warnAboutMisplacedHosts(model []byte) {
	var top map[string]yaml.Node
	var services map[string]map[string]yaml.Node
	_ = yaml.Unmarshal(model, &top) // it has been parsed before
	section := top["services"]
	_ = section.Decode(&services)

	warnAboutTypos := func(prefix string, settings map[string]yaml.Node) {
		for _, key := range slices.Sorted(maps.Keys(settings)) {
			value := settings[key]
			name, inner, isDotted := strings.Cut(key, ".")
			hasSetting := valueOf(&value, "hosts") != nil || valueOf(&value, "stack") != nil
			switch {
			case !spelling.IsTypo(name, "x-heddle") && name != "x-heddle":
			case isDotted && slices.Contains([]string{"hosts", "stack", "rerun"}, inner):
				p.Misplaced = append(p.Misplaced, prefix+key+" has no effect; write x-heddle: {"+inner+": ...}")
			case key != "x-heddle" && hasSetting:
				p.Misplaced = append(p.Misplaced, prefix+key+" has no effect; write x-heddle")
			}
		}
	}
	warnAboutTypos("", top)
	for _, name := range slices.Sorted(maps.Keys(services)) {
		warnAboutTypos("services."+name+".", services[name])
	}

	isSeen := map[string]bool{}
	for _, f := range p.Files {
		p.warnAboutIncluded(f, p.Dir(), isSeen)
	}
}

// warnAboutIncluded reads the local files that f includes, whose top-level extensions Compose drops.
func (p *Project) warnAboutIncluded(f Source, dir string, isSeen map[string]bool) {
	for _, name := range f.includedPaths() {
		path := name
		if !filepath.IsAbs(path) {
			path = filepath.Join(dir, path)
		}
		if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || isSeen[path] {
			continue
		}
		isSeen[path] = true

		text, _ := os.ReadFile(path) // Compose has read it
		included := parseSource(path, text)
		if included.countHosts("") > 0 {
			p.Misplaced = append(p.Misplaced, "the top-level x-heddle of the included file "+name+" has no effect; set x-heddle.hosts in each of its services")
		}
		p.warnAboutIncluded(included, filepath.Dir(path), isSeen)
	}
}

func (f Source) includedPaths() (paths []string) {
	for _, document := range f.documents {
		for _, entry := range document.Include {
			if long := valueOf(&entry, "path"); long != nil {
				entry = *long
			}
			list := []string{entry.Value}
			_ = entry.Decode(&list) // it may be one path
			paths = append(paths, list...)
		}
	}
	return paths
}
