package overlay

import "maps"

// MaxLabels bounds the labels of one thing.
const MaxLabels = 64

func validateLabels(labels map[string]string) error {
	if len(labels) > MaxLabels {
		return Errorf(Invalid, "%d labels are too many; use at most %d", len(labels), MaxLabels)
	}
	for k, v := range labels {
		if err := ValidateLabel(k, v); err != nil {
			return err
		}
	}
	return nil
}

// ValidateLabel checks one label.
func ValidateLabel(key, value string) error {
	if key == "" || len(key) > 128 || len(value) > 256 {
		return Errorf(Invalid, "label %.40q is not valid; use a key of 1 to 128 and a value of at most 256 characters", key)
	}
	return nil
}

// Relabelled are labels after some were taken away and others set, checked; nil where none is left.
// The old ones stay as they are.
func Relabelled(labels map[string]string, drop []string, set map[string]string) (
	map[string]string, error,
) {
	labels = cloned(labels)
	for _, k := range drop {
		delete(labels, k)
	}
	maps.Copy(labels, set)
	if len(labels) == 0 {
		return nil, nil
	}
	return labels, validateLabels(labels)
}
