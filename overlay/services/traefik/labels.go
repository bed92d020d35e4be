package traefik

import (
	_ "embed"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"
)

//go:embed options.txt
var optionsText string

// optionTypes maps each option's path, without the element's name, to its type.
var optionTypes = sync.OnceValue(func() map[string]string {
	types := map[string]string{}
	for line := range strings.Lines(optionsText) {
		if f := strings.Fields(line); f[0] != "#" {
			for _, name := range f[2:] {
				types[f[0]+"."+name] = f[1]
			}
		}
	}
	return types
})

// element names a router, service or middleware.
type element struct{ proto, kind, name string }

// section is a part of Traefik's configuration. Its values are sections, lists and strings; Traefik
// parses numbers and booleans from the strings.
type section = map[string]any

var (
	labelForm       = regexp.MustCompile(`^(?i:traefik)\.(\w+)\.(\w+)\.([\w-]+)\.(.+)$`)
	userDefinedName = regexp.MustCompile(`^[\w-]+$`)
	index           = regexp.MustCompile(`\[\d+\]`)
)

// isRoute reports whether a label configures a router, service or middleware.
func isRoute(key string) bool {
	return slices.ContainsFunc([]string{"traefik.http.", "traefik.tcp.", "traefik.udp."},
		func(p string) bool { return len(key) >= len(p) && strings.EqualFold(key[:len(p)], p) })
}

// parse converts route labels to elements, and ignores other labels.
func parse(labels map[string]string) (map[element]section, error) {
	all := map[element]section{}
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		if !isRoute(key) {
			continue
		}
		if err := parseOne(all, key, labels[key]); err != nil {
			return nil, fmt.Errorf("label %q: %w", key, err)
		}
	}
	for _, s := range all {
		makeLists(s)
	}
	return all, nil
}

var errUnknown = errors.New("unknown option; if Traefik supports it, set it with Traefik's file provider")

func parseOne(all map[element]section, key, text string) error {
	m := labelForm.FindStringSubmatch(key)
	if m == nil {
		return errUnknown
	}
	e := element{strings.ToLower(m[1]), strings.ToLower(m[2]), m[3]}
	path, typ := option(e, strings.Split(m[4], "."))
	v, err := value(typ, text)
	if err != nil || v == nil {
		return err
	}
	if all[e] == nil {
		all[e] = section{}
	}
	in, last := subsection(all[e], path[:len(path)-1]...), path[len(path)-1]
	switch {
	case in == nil || in[last] != nil && typ != "section":
		return errors.New("another label sets the same option")
	case in[last] == nil:
		in[last] = v
	}
	return nil
}

// option returns an option's path and type, or "" if it is unknown. The path is in lower case,
// except for user-defined names.
func option(e element, parts []string) (path []string, typ string) {
	for known := len(parts); known > 0; known-- {
		begin := strings.ToLower(strings.Join(parts[:known], "."))
		typ = optionTypes()[e.proto+"."+e.kind+"."+index.ReplaceAllString(begin, "[]")+
			strings.Repeat(".*", len(parts)-known)]
		if typ != "" {
			return append(strings.Split(begin, "."), parts[known:]...), typ
		}
		if !userDefinedName.MatchString(parts[known-1]) {
			break
		}
	}
	return nil, ""
}

// value parses a label's value. It returns nil for a disabled section.
func value(typ, text string) (any, error) {
	const separator = '║' // Traefik's parser splits lists at this character
	if strings.ContainsFunc(text, func(r rune) bool {
		return !unicode.IsPrint(r) && r != '\n' && r != '\t' || r == separator
	}) {
		return nil, fmt.Errorf("%q contains a character that Traefik cannot parse", text)
	}
	on, boolErr := strconv.ParseBool(text)
	number, numberErr := strconv.ParseInt(text, 10, 64)
	_, durationErr := time.ParseDuration(text)
	switch {
	case typ == "":
		return nil, errUnknown
	case typ == "list":
		items := strings.Split(text, ",")
		for i := range items {
			items[i] = strings.TrimSpace(items[i])
		}
		return items, nil
	case typ == "section" && (on || text == ""):
		return section{}, nil
	case (typ == "bool" || typ == "section") && boolErr != nil:
		return nil, fmt.Errorf("%q is neither true nor false", text)
	case typ == "section":
		return nil, nil
	case (typ == "number" || typ == "time") && numberErr == nil:
		return strconv.FormatInt(number, 10), nil
	case typ == "number", typ == "time" && durationErr != nil:
		return nil, fmt.Errorf("%q is not a valid %s", text, typ)
	}
	return text, nil
}

// subsection returns the section at path, creating it if necessary. It returns nil if the path
// holds another kind of value.
func subsection(s section, path ...string) section {
	for _, name := range path {
		if s[name] == nil {
			s[name] = section{}
		}
		if s, _ = s[name].(section); s == nil {
			return nil
		}
	}
	return s
}

// makeLists turns NAME[0], NAME[1] and so on into a list NAME.
func makeLists(s section) {
	for _, key := range slices.Sorted(maps.Keys(s)) {
		inner, _ := s[key].(section)
		makeLists(inner)
		if name, _, ok := strings.Cut(key, "["); ok {
			list, _ := s[name].([]section)
			s[name] = append(list, inner)
			delete(s, key)
		}
	}
}
