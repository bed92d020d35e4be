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
		fields := strings.Fields(line)
		if fields[0] == "#" {
			continue
		}

		parent, typ, names := fields[0], fields[1], fields[2:]
		for _, name := range names {
			types[parent+"."+name] = typ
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
	listIndex       = regexp.MustCompile(`\[\d+\]`)
)

// isRoute reports whether a label configures a router, service or middleware.
func isRoute(key string) bool {
	hasPrefix := func(prefix string) bool {
		return len(key) >= len(prefix) && strings.EqualFold(key[:len(prefix)], prefix)
	}
	return hasPrefix("traefik.http.") || hasPrefix("traefik.tcp.") || hasPrefix("traefik.udp.")
}

// parseLabels converts route labels to elements, and ignores other labels.
func parseLabels(labels map[string]string) (map[element]section, error) {
	elements := map[element]section{}
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		if !isRoute(key) {
			continue
		}
		if err := parseLabel(elements, key, labels[key]); err != nil {
			return nil, fmt.Errorf("label %q: %w", key, err)
		}
	}

	for _, s := range elements {
		makeLists(s)
	}
	return elements, nil
}

var errUnknown = errors.New("unknown option; correct its spelling or, if Traefik supports it, set it with Traefik's file provider")

// parseLabel adds the option that a label sets to its element.
func parseLabel(elements map[element]section, key, text string) error {
	match := labelForm.FindStringSubmatch(key)
	if match == nil {
		return errUnknown
	}
	e := element{proto: strings.ToLower(match[1]), kind: strings.ToLower(match[2]), name: match[3]}
	path, typ := lookupOption(e, strings.Split(match[4], "."))
	value, err := parseValue(typ, text)
	if err != nil || value == nil {
		return err
	}

	if elements[e] == nil {
		elements[e] = section{}
	}
	parent := subsection(elements[e], path[:len(path)-1]...)
	name := path[len(path)-1]
	isSet := parent[name] != nil
	if parent == nil || isSet && typ != "section" {
		return errors.New("another label sets the same option")
	}
	if !isSet {
		parent[name] = value
	}
	return nil
}

// lookupOption returns an option's path and type, or "" if it is unknown. The path is in lower case,
// except for user-defined names.
func lookupOption(e element, parts []string) (path []string, typ string) {
	// Only the last parts can be user-defined names, which the table has as "*".
	for fixed := len(parts); fixed > 0; fixed-- {
		prefix := strings.ToLower(strings.Join(parts[:fixed], "."))
		pattern := listIndex.ReplaceAllString(prefix, "[]") + strings.Repeat(".*", len(parts)-fixed)
		typ = optionTypes()[e.proto+"."+e.kind+"."+pattern]
		if typ != "" {
			return append(strings.Split(prefix, "."), parts[fixed:]...), typ
		}
		if !userDefinedName.MatchString(parts[fixed-1]) {
			break
		}
	}
	return nil, ""
}

// parseValue parses a label's value. It returns nil for a disabled section.
func parseValue(typ, text string) (any, error) {
	if strings.ContainsFunc(text, isUnparsable) {
		return nil, fmt.Errorf("%q contains a character that Traefik cannot parse", text)
	}

	switch typ {
	case "":
		return nil, errUnknown

	case "list":
		items := strings.Split(text, ",")
		for i := range items {
			items[i] = strings.TrimSpace(items[i])
		}
		return items, nil

	case "bool":
		if _, err := parseBool(text); err != nil {
			return nil, err
		}

	case "section":
		if text == "" {
			return section{}, nil
		}
		if enabled, err := parseBool(text); err != nil || !enabled {
			return nil, err
		}
		return section{}, nil

	case "number", "time":
		if number, err := strconv.ParseInt(text, 10, 64); err == nil {
			return strconv.FormatInt(number, 10), nil
		}
		if _, err := time.ParseDuration(text); typ == "number" || err != nil {
			return nil, fmt.Errorf("%q is not a valid %s", text, typ)
		}
	}
	return text, nil
}

func isUnparsable(r rune) bool {
	const separator = '║' // Traefik's parser splits lists at this character
	isText := unicode.IsPrint(r) || r == '\n' || r == '\t'
	return !isText || r == separator
}

func parseBool(text string) (bool, error) {
	b, err := strconv.ParseBool(text)
	if err != nil {
		return false, fmt.Errorf("%q is neither true nor false", text)
	}
	return b, nil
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
		child, _ := s[key].(section)
		makeLists(child)
		if name, _, ok := strings.Cut(key, "["); ok {
			list, _ := s[name].([]section)
			s[name] = append(list, child)
			delete(s, key)
		}
	}
}
