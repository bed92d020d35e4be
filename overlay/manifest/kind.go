package manifest

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/heddle-net/heddle/internal/duration"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// kind describes one kind of object: how it is read from a table, compared and written.
type kind[T any] struct {
	table    string   // the TOML header, which is the name of the kind's command
	noun     string   // for messages
	limit    int      // the most that a cluster can have
	identity []string // the keys that name an object; they are required
	defaults T
	keys     []key[T]          // in the order in which they are set
	remedies map[string]string // for some unknown keys
	finish   func(*T) error    // completes and validates an object; may be nil
}

// key is a setting. It has the name and the syntax of a flag.
type key[T any] struct {
	name  string
	shape shape
	set   func(object *T, value string) error // called for each value
	// get returns the values in a canonical form that set accepts, or nil for the default.
	get func(object *T) []string
}

// parse reads an object from a table.
func (k kind[T]) parse(t table) (object T, err error) {
	var valid []string
	for _, key := range k.keys {
		valid = append(valid, key.name)
	}
	if err := t.checkKeys(valid, k.remedies); err != nil {
		return object, err
	}
	for _, name := range k.identity {
		if _, set := t.values[name]; !set {
			return object, t.errorf(name, `missing key; add %s = "..."`, name)
		}
	}

	if object, err = k.setKeys(t, ""); err != nil || k.finish == nil {
		return object, err
	}
	if err := k.finish(&object); err != nil {
		return object, t.errorf(k.blame(t, err), "%s", flagsAsKeys.Replace(err.Error()))
	}
	return object, nil
}

// flagsAsKeys adapts the errors that are written for the command line.
var flagsAsKeys = strings.NewReplacer(" --", " ", " -d ", " driver ", " -o ", " opt ")

// setKeys returns the object with all of the table's keys except one.
func (k kind[T]) setKeys(t table, except string) (T, error) {
	object := k.defaults
	for _, key := range k.keys {
		if key.name == except {
			continue
		}
		values, err := t.texts(key.name, key.shape)
		if err != nil {
			return object, err
		}
		for _, value := range values {
			if err := key.set(&object, value); err != nil {
				return object, t.errorAt(key.name, value, errors.New(flagsAsKeys.Replace(err.Error())))
			}
		}
	}
	return object, nil
}

// blame returns the key that an error of finish is about: the last one without which the error changes.
func (k kind[T]) blame(t table, cause error) string {
	for _, key := range slices.Backward(k.keys) {
		if _, set := t.values[key.name]; !set || slices.Contains(k.identity, key.name) {
			continue
		}
		object, err := k.setKeys(t, key.name)
		if err == nil {
			err = k.finish(&object)
		}
		if err == nil || err.Error() != cause.Error() {
			return key.name
		}
	}
	return ""
}

// nameOf returns an object's name, such as shop or shop/web.
func (k kind[T]) nameOf(object *T) string {
	var parts []string
	for _, name := range k.identity {
		i := slices.IndexFunc(k.keys, func(key key[T]) bool { return key.name == name })
		parts = append(parts, k.keys[i].get(object)...)
	}
	return strings.Join(parts, "/")
}

// titleOf names a table in errors, before it is known to be valid.
func (k kind[T]) titleOf(t table) string {
	if len(k.identity) == 0 {
		return "[" + k.table + "]"
	}

	var parts []string
	for _, key := range k.identity {
		name, _ := t.values[key].(string)
		if name == "" {
			return "[[" + k.table + "]]"
		}
		parts = append(parts, fmt.Sprintf("%.63s", name))
	}
	return k.noun + " " + strings.Join(parts, "/")
}

// diff returns a line for each value that is removed ("- ") or added ("+ ").
func (k kind[T]) diff(from, to T) (lines []string) {
	for _, key := range k.keys {
		before, after := key.get(&from), key.get(&to)
		if slices.Equal(before, after) || slices.Contains(k.identity, key.name) {
			continue
		}

		removed, added := without(before, after), without(after, before)
		if len(removed)+len(added) == 0 { // only the order differs
			removed, added = before, after
		}
		for _, value := range removed {
			lines = append(lines, "- "+key.name+" "+value)
		}
		for _, value := range added {
			lines = append(lines, "+ "+key.name+" "+value)
		}
	}
	return lines
}

// checkReached returns an error if the best possible update leaves an object different from its
// declaration. remedy says how to make such a change.
func (k kind[T]) checkReached(t table, reached, want T, remedy string) error {
	describe := func(values []string) string { return cmp.Or(overlay.Several(values), "the default") }
	for _, key := range k.keys {
		if from, to := key.get(&reached), key.get(&want); !slices.Equal(from, to) {
			return t.errorf(key.name, "cannot change it in place from %s to %s; %s", describe(from), describe(to), remedy)
		}
	}
	return nil
}

// without returns a copy of list without the elements of drop.
func without[E comparable](list, drop []E) []E {
	return slices.DeleteFunc(slices.Clone(list), func(e E) bool { return slices.Contains(drop, e) })
}

// parseFunc parses a value. option is the name of its key.
type parseFunc[V any] = func(option, s string) (V, error)

// valueKey is a key with one value, whose default is the zero value.
func valueKey[T any, V comparable](name string, s shape, field func(*T) *V, parse parseFunc[V]) key[T] {
	return key[T]{
		name: name, shape: s,
		set: func(object *T, value string) (err error) {
			*field(object), err = parse(name, value)
			return err
		},
		get: func(object *T) []string {
			var zero V
			if *field(object) == zero {
				return nil
			}
			return []string{fmt.Sprint(*field(object))}
		},
	}
}

// withDefault makes the key treat a value as its default.
func (k key[T]) withDefault(value string) key[T] {
	get := k.get
	k.get = func(object *T) []string { return without(get(object), []string{value}) }
	return k
}

// setKey is a key whose values have no order.
func setKey[T any, V comparable](name string, s shape, field func(*T) *[]V, parse parseFunc[V]) key[T] {
	return key[T]{
		name: name, shape: s,
		set: func(object *T, value string) error {
			v, err := parse(name, value)
			if all := field(object); !slices.Contains(*all, v) {
				*all = append(*all, v)
			}
			return err
		},
		get: func(object *T) []string {
			return slices.Compact(slices.Sorted(slices.Values(toStrings(*field(object)))))
		},
	}
}

// mapKey is a key whose values have the form key=value.
func mapKey[T any](name string, field func(*T) *map[string]string) key[T] {
	return key[T]{
		name: name, shape: pairs,
		set: func(object *T, pair string) error {
			k, v, _ := strings.Cut(pair, "=")
			return setOnce(field(object), k, v)
		},
		get: func(object *T) []string { return toPairs(*field(object)) },
	}
}

// labelKey is the key for an object's labels. It leaves out those that heddle maintains.
func labelKey[T any](field func(*T) *map[string]string) key[T] {
	return key[T]{
		name: "label", shape: pairs,
		set: func(object *T, pair string) error {
			k, v, _ := strings.Cut(pair, "=")
			if docker.IsBookkeeping(k) {
				return fmt.Errorf("heddle maintains the label %.128q; remove it", k)
			}
			if _, isService := any(object).(*service); isService && overlay.IsRouteLabel(k) {
				return setOnce(field(object), k, v) // their total size is checked with the service
			}
			return cmp.Or(overlay.ValidateLabel(k, v), setOnce(field(object), k, v))
		},
		get: func(object *T) []string { return toPairs(userLabels(*field(object))) },
	}
}

// userLabels returns the labels that heddle does not maintain.
func userLabels(labels map[string]string) (own map[string]string) {
	for k, v := range labels {
		if !docker.IsBookkeeping(k) {
			own = with(own, k, v)
		}
	}
	return own
}

// relabel returns the update from one set of labels to another. It keeps those that heddle maintains.
func relabel(have, want map[string]string) (set map[string]string, drop []string) {
	for _, k := range sortedKeys(userLabels(have)) {
		if _, wanted := want[k]; !wanted {
			drop = append(drop, k)
		}
	}
	return changedValues(have, want), drop
}

// changedValues returns the entries of want that have lacks.
func changedValues(have, want map[string]string) (changed map[string]string) {
	for k, v := range want {
		if old, ok := have[k]; !ok || old != v {
			changed = with(changed, k, v)
		}
	}
	return changed
}

func setOnce[V any](m *map[string]V, key string, value V) error {
	if _, taken := (*m)[key]; taken {
		return fmt.Errorf("%.128q is given twice; remove one of them", key)
	}
	*m = with(*m, key, value)
	return nil
}

func toPairs[V any](m map[string]V) (pairs []string) {
	for _, k := range sortedKeys(m) {
		pairs = append(pairs, fmt.Sprint(k, "=", m[k]))
	}
	return pairs
}

func toStrings[V any](values []V) (texts []string) {
	for _, v := range values {
		texts = append(texts, fmt.Sprint(v))
	}
	return texts
}

func parseText[S ~string](option, s string) (S, error) {
	if s == "" {
		return "", fmt.Errorf("%s is empty; give it a value or remove the key", option)
	}
	return S(s), nil
}

// parseName returns the parser for the name of a kind of object.
func parseName(what string) parseFunc[string] {
	return func(_, s string) (string, error) { return s, overlay.ValidateName(what, s) }
}

func parseBool(option, s string) (bool, error) {
	on, err := strconv.ParseBool(s)
	if err != nil {
		return false, fmt.Errorf("invalid %s %.40q: use true or false", option, s)
	}
	return on, nil
}

func parseCount(option, s string) (int, error) {
	n, err := strconv.Atoi(s)
	if err != nil || n < 1 {
		return 0, fmt.Errorf("invalid %s %.40q: use a whole number from 1", option, s)
	}
	return n, nil
}

func parseDuration(option, s string) (time.Duration, error) {
	d, err := duration.Parse(s)
	if err != nil {
		return 0, fmt.Errorf(`invalid %s %.40q: use a duration with a unit, such as "500ms" or "30s"`, option, s)
	}
	return d, nil
}
