package overlay

import "maps"

// MaxLabels is the maximum number of labels on one object.
const MaxLabels = 64

const (
	maxLabelKey   = 128
	maxLabelValue = 256
)

func validateLabels(labels map[string]string) error {
	if len(labels) > MaxLabels {
		return Errorf(Invalid, "too many labels (%d); use at most %d", len(labels), MaxLabels)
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
	if key == "" || len(key) > maxLabelKey || len(value) > maxLabelValue {
		return Errorf(Invalid,
			"invalid label %.40q: the key must have 1 to 128 characters, and the value at most 256", key)
	}
	return nil
}

// Relabelled returns a validated copy of labels with the keys in drop removed and the entries of
// set added. It returns nil if no labels remain.
func Relabelled(labels map[string]string, drop []string, set map[string]string) (
	map[string]string, error,
) {
	labels = withLabelChanges(labels, drop, set)
	return labels, validateLabels(labels)
}

func withLabelChanges(labels map[string]string, drop []string, set map[string]string) map[string]string {
	labels = cloneMap(labels)
	for _, k := range drop {
		delete(labels, k)
	}
	maps.Copy(labels, set)

	if len(labels) == 0 {
		return nil
	}
	return labels
}
