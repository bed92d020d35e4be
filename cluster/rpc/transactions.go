package rpc

import "time"

const pathTransactions = "/v1/transactions"

// extraTime returns how much longer than other requests this one may take. A transaction does the work of
// many.
func extraTime(path string, body []byte) time.Duration {
	const (
		least, most    = 5 * time.Second, 5 * time.Minute
		bytesPerSecond = 8 << 10
	)
	if path != pathTransactions {
		return 0
	}
	return min(least+time.Duration(len(body)/bytesPerSecond)*time.Second, most)
}
