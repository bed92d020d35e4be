package overlay

import (
	"slices"
	"strings"
)

// MaxTags is the maximum number of tags on one endpoint.
const MaxTags = 32

// OptionTags is the endpoint option with which Docker, Compose and Podman set tags, as a
// comma-separated list. It is not a label, because an image can set labels.
const OptionTags = "heddle.tags"

// ValidateTag checks one tag. Tags have the syntax of names, and are case-sensitive.
func ValidateTag(tag string) error {
	if name, ok := strings.CutPrefix(tag, "tag:"); ok && ValidateName("tag", name) == nil {
		return Errorf(Invalid, "invalid tag %q: the prefix belongs only in a policy's rules; use %q", tag, name)
	}
	return ValidateName("tag", tag)
}

// ValidateTags checks the tags of one endpoint.
func ValidateTags(tags []string) error {
	if len(tags) > MaxTags {
		return Errorf(Invalid, "too many tags (%d); use at most %d", len(tags), MaxTags)
	}
	for _, tag := range tags {
		if err := ValidateTag(tag); err != nil {
			return err
		}
	}
	return nil
}

// SortTags returns a sorted copy of tags without duplicates, or nil if there are none.
func SortTags(tags []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(tags)))
}

// ParseTags parses a list of tags that are separated by commas, plus signs or white space, and
// sorts it. Plus signs are for option syntaxes in which a comma ends the value.
func ParseTags(list string) ([]string, error) {
	fields := strings.Fields(strings.NewReplacer(",", " ", "+", " ").Replace(list))
	tags := SortTags(fields)
	if err := ValidateTags(tags); err != nil {
		return nil, err
	}
	return tags, nil
}
