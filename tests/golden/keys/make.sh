#!/bin/sh
# Regenerates the test keys and certificates in this directory, in every format that OpenSSL writes.
# The certificates are valid for 100 years.
set -e
cd "$(dirname "$0")"
openssl genrsa -out rsa.pkcs8.pem 2048
openssl rsa -in rsa.pkcs8.pem -traditional -out rsa.pkcs1.pem
openssl rsa -in rsa.pkcs8.pem -traditional -aes256 -passout pass:secret -out rsa.encrypted-old.pem
openssl pkcs8 -topk8 -in rsa.pkcs8.pem -passout pass:secret -out rsa.encrypted.pem
openssl rsa -in rsa.pkcs8.pem -RSAPublicKey_out -out rsa.pkcs1.pub.pem
for curve in prime256v1 secp384r1 secp521r1; do
    openssl ecparam -name $curve -genkey -out $curve.sec1.pem
    openssl pkcs8 -topk8 -nocrypt -in $curve.sec1.pem -out $curve.pkcs8.pem
done
openssl genpkey -algorithm ed25519 -out ed25519.pkcs8.pem
for key in rsa prime256v1 secp384r1 secp521r1 ed25519; do
    openssl pkey -in $key.pkcs8.pem -pubout -out $key.pub.pem
    openssl req -x509 -key $key.pkcs8.pem -subj /CN=$key -days 36500 \
        -addext subjectAltName=DNS:localhost -out $key.crt
done
# Certificates with two common names, and with names in legacy encodings.
openssl req -x509 -key prime256v1.pkcs8.pem -subj /DC=example/CN=Users/CN=alice -days 36500 -out two-names.crt
for encoding in 2048:utf16 4:latin1; do
    printf '[req]\ndistinguished_name = name\nstring_mask = MASK:%s\n[name]\n' "${encoding%:*}" >request.cnf
    openssl req -x509 -config request.cnf -utf8 -key prime256v1.pkcs8.pem -subj /CN=Zoë -days 36500 \
        -out "name-in-${encoding#*:}.crt"
done
rm request.cnf
