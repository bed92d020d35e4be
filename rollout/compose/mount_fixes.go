package compose

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
)

// This file writes the lines that take the place of bind mounts.

// Substitute describes what a service mounts in place of a path of the project.
type Substitute struct {
	Name  string   // the path, relative to the project's directory
	IsDir bool     // without Files, it becomes a named volume
	Files []string // relative to a directory
}

// MountFixes returns the edits that replace bind mounts, given by target. relative returns how the file should
// name the source of one that stays.
func (s *Service) MountFixes(substitutes map[string]Substitute, relative func(Bind) string) (fixes []Fix) {
	addConfig := func(name, target string) {
		key := keyFor(name, s.project.Configs)
		fixes = append(fixes,
			s.Fix("configs", []any{map[string]string{"source": key, "target": Literal(target)}}),
			Fix{Path: []string{"configs", key}, Value: map[string]string{"file": "./" + Literal(name)}})
	}

	var entries []map[string]any
	_ = json.Unmarshal(s.Settings["volumes"], &entries) // they have been parsed before
	added, all := []any{}, []any{}
	for i, m := range s.Volumes {
		target := path.Clean(m.Target)
		switch sub, isReplaced := substitutes[target]; {
		case !isReplaced:
			if m.Type == "bind" {
				entries[i]["source"] = relative(Bind{Source: m.Source, Target: target})
			}
			all = append(all, asWritten(entries[i]))
		case !sub.IsDir:
			addConfig(sub.Name, target)
		case len(sub.Files) == 0:
			key := keyFor(sub.Name, s.project.Volumes)
			entry := asWritten(map[string]any{"type": "volume", "source": key, "target": target})
			fixes = append(fixes, Fix{Path: []string{"volumes", key}, Value: map[string]string{}})
			added, all = append(added, entry), append(all, entry)
		default:
			for _, file := range sub.Files {
				addConfig(path.Join(sub.Name, file), path.Join(target, file))
			}
			// Like the bind mount, it hides the image's files. A write fails, instead of being lost. As an entry
			// of `volumes`, it would make Docker refuse volumes_from and pre_start.
			fixes = append(fixes, s.Fix("tmpfs", []string{Literal(target) + ":ro"}))
		}
	}

	// A later entry replaces one with the same target, but only a new list can remove it.
	if len(all) < len(s.Volumes) {
		return append(fixes, s.Fix("volumes", Replace{all}))
	}
	return append(fixes, s.Fix("volumes", added))
}

var plainName = regexp.MustCompile(`^[[:alnum:]][\w.]*(?:[-/][\w.]+)*$`)

// keyFor names a config or a volume after a path. Each path gets its own name, which the file does not use yet.
func keyFor[T any](name string, taken map[string]T) string {
	key := strings.ReplaceAll(name, "/", "--")
	if _, isTaken := taken[key]; isTaken || !plainName.MatchString(name) || strings.HasPrefix(name, "x-") {
		return fmt.Sprintf("path-%.4x", sha256.Sum256([]byte(name)))
	}
	return key
}

// asWritten returns an entry of `volumes` in the short syntax, if that has the same meaning.
func asWritten(entry map[string]any) any {
	rest := maps.Clone(entry)
	maps.DeleteFunc(rest, func(key string, value any) bool {
		isDefault := fmt.Sprint(value) == "map[]" || fmt.Sprint(value) == "map[create_host_path:true]"
		return isDefault || slices.Contains([]string{"type", "source", "target", "read_only"}, key)
	})
	source, _ := entry["source"].(string)
	short := fmt.Sprint(source, ":", entry["target"])
	createsPath := entry["type"] == "bind" && entry["bind"] != nil
	isAmbiguous := len(source) < 2 || strings.Count(short, ":") > 1 // one letter would be a Windows drive
	if len(rest) > 0 || isAmbiguous || entry["type"] != "volume" && !createsPath {
		return literally(entry)
	}
	if entry["read_only"] == true {
		short += ":ro"
	}
	return Literal(short)
}

func literally(value any) any {
	switch v := value.(type) {
	case string:
		return Literal(v)
	case map[string]any:
		escaped := map[string]any{}
		for key, inner := range v {
			escaped[key] = literally(inner)
		}
		return escaped
	}
	return value
}
