// Package pki implements node identity: the cluster's CA, join tokens, node certificates and mutual
// TLS configurations.
//
// All connections use TLS 1.3. The CA builds a certificate from a public key, without a CSR. Its
// subject is a single URI, heddle://CLUSTER/ROLE/NODE?epoch=E&rev=R; every other field is empty or
// fixed.
//
// Verification does not use host names, key usages or the system trust store. Validity dates matter
// only when dialing a manager that is not in the cluster state.
package pki
