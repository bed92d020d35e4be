package plugin

import (
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/spelling"
	"github.com/heddle-net/heddle/overlay"
)

// optionPrefix may precede the key of any option.
const optionPrefix = "heddle."

// LabelOneOff marks the endpoints of a container that has a service's options without being one of its
// replicas. They are no backends.
const LabelOneOff = "runtime.one-off"

// Option is an endpoint option that a container runtime passes as KEY=VALUE.
type Option struct {
	Key  string // without optionPrefix
	Flag string // the equivalent flag of `heddle attach`
	// IsSet reports whether an endpoint has the option.
	IsSet  func(overlay.Endpoint) bool
	set    func(r *overlay.AttachRequest, key, value string) error
	isList bool
}

// options lists the endpoint options of all runtimes.
var options = []Option{
	{
		Key:    "tags",
		Flag:   "--tag",
		isList: true,
		IsSet:  func(e overlay.Endpoint) bool { return len(e.Tags) > 0 },
		set: func(r *overlay.AttachRequest, _, value string) (err error) {
			r.Tags, err = overlay.ParseTags(value)
			return err
		},
	},
	{
		Key:   "service",
		Flag:  "--service",
		IsSet: func(e overlay.Endpoint) bool { return e.Service != "" },
		set: func(r *overlay.AttachRequest, _, value string) error {
			r.Service = value
			return overlay.ValidateName("service", value)
		},
	},
	{
		Key:   "rate-in",
		Flag:  "--rate-in",
		IsSet: func(e overlay.Endpoint) bool { return e.Bandwidth.In.Rate != 0 },
		set: func(r *overlay.AttachRequest, key, value string) (err error) {
			r.Bandwidth.In, err = parseLimit(key, value)
			return err
		},
	},
	{
		Key:   "rate-out",
		Flag:  "--rate-out",
		IsSet: func(e overlay.Endpoint) bool { return e.Bandwidth.Out.Rate != 0 },
		set: func(r *overlay.AttachRequest, key, value string) (err error) {
			r.Bandwidth.Out, err = parseLimit(key, value)
			return err
		},
	},
	{
		Key:    "allow-address",
		Flag:   "--allow-address",
		isList: true,
		IsSet:  func(e overlay.Endpoint) bool { return len(e.Allow.Addresses) > 0 },
		set: func(r *overlay.AttachRequest, key, value string) (err error) {
			r.Allow.Addresses, err = parseList(key, value, overlay.ParseAddr)
			return err
		},
	},
	{
		Key:    "allow-source",
		Flag:   "--allow-source",
		isList: true,
		IsSet:  func(e overlay.Endpoint) bool { return len(e.Allow.Sources) > 0 },
		set: func(r *overlay.AttachRequest, key, value string) (err error) {
			r.Allow.Sources, err = parseList(key, value, overlay.ParsePrefix)
			return err
		},
	},
}

// A Syntax is how a runtime's users write the key of an option.
type Syntax func(key string) string

// DriverOption is the syntax of Docker's and Podman's driver options, and of a CNI configuration.
func DriverOption(key string) string { return key }

// Variable is the syntax of CNI_ARGS.
func Variable(key string) string {
	return "HEDDLE_" + strings.ToUpper(strings.ReplaceAll(key, "-", "_"))
}

// SetOptions applies a runtime's endpoint options to r. An empty value leaves an option unchanged.
// An unknown key is an error if it is clearly meant for heddle. The others are listed in LabelIgnored.
func SetOptions(r *overlay.AttachRequest, values map[string]string, syntax Syntax) (err error) {
	setBy := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		option, known := findOption(key, syntax)
		if !known && isMeantForHeddle(key) {
			return unknownOption(key, syntax)
		}
		if !known || values[key] == "" {
			continue
		}

		if other, repeated := setBy[option.Key]; repeated && values[other] != values[key] {
			return overlay.Errorf(overlay.Invalid,
				"the endpoint options %s and %s are the same option with different values; remove one", other, key)
		}
		setBy[option.Key] = key
		if err := option.set(r, key, values[key]); err != nil {
			return err
		}
	}

	if ignored := IgnoredOptions(values, syntax); ignored != "" {
		r.Labels, err = overlay.Relabelled(r.Labels, nil, map[string]string{LabelIgnored: ignored})
	}
	return err
}

// OptionKeys returns the keys of all options.
func OptionKeys() (keys []string) {
	for _, o := range options {
		keys = append(keys, o.Key)
	}
	return keys
}

func findOption(key string, syntax Syntax) (Option, bool) {
	key = strings.TrimPrefix(strings.ToLower(key), optionPrefix)
	for _, o := range options {
		if strings.EqualFold(key, syntax(o.Key)) {
			return o, true
		}
	}
	return Option{}, false
}

// NearestOption returns the option that key, in any syntax, is or resembles.
func NearestOption(key string) (Option, bool) {
	const maxKeyLength = 64
	if len(key) > maxKeyLength {
		return Option{}, false
	}

	key = strings.TrimPrefix(hyphenated(key), "heddle-")
	return findOption(spelling.Nearest(key, OptionKeys()), DriverOption)
}

// hyphenated returns a key of any syntax in lower case, with hyphens only between its words.
func hyphenated(key string) string {
	return strings.TrimLeft(strings.NewReplacer("_", "-", ".", "-").Replace(strings.ToLower(key)), "-")
}

func unknownOption(key string, syntax Syntax) error {
	if o, found := NearestOption(key); found {
		return overlay.Errorf(overlay.Invalid, "unknown endpoint option %.60q; did you mean %s?", key, syntax(o.Key))
	}

	var valid []string
	for _, key := range OptionKeys() {
		valid = append(valid, syntax(key))
	}
	return overlay.Errorf(overlay.Invalid,
		"unknown endpoint option %.60q; use one of %s", key, strings.Join(valid, ", "))
}

// OptionInLabel returns the option that a label with heddle's prefix names or resembles.
func OptionInLabel(key string) (Option, bool) {
	if !strings.HasPrefix(strings.ToLower(key), optionPrefix) {
		return Option{}, false
	}
	return NearestOption(key)
}

func parseLimit(key, value string) (*overlay.Limit, error) {
	rate, err := overlay.ParseRate(key, value)
	return &overlay.Limit{Rate: rate}, err
}

// parseList parses values that are separated by commas, spaces or plus signs. Plus signs are for
// command lines on which a comma ends the option.
func parseList[T any](key, list string, parse func(key, value string) (T, error)) (values []T, err error) {
	isSeparator := func(r rune) bool { return strings.ContainsRune(", +", r) }
	for _, field := range strings.FieldsFunc(list, isSeparator) {
		value, err := parse(key, field)
		if err != nil {
			return nil, err
		}
		values = append(values, value)
	}
	return values, nil
}

// LabelLentOptions marks an endpoint whose tags and limits are not its own, but those of its container's manual
// endpoint in the same network.
const LabelLentOptions = "runtime.lent-options"
