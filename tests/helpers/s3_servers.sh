# s3_servers.sh NAME S3-PORT OTHER-PORT, in an empty directory: see s3_servers.ts. Prints a line when
# the server answers, and ends it when standard input is closed. With NAME alone, the exit status
# says whether the server can be had. With NAME and `install`, it is only installed. MinIO listens on
# S3_ADDRESS, if that is set.
set -eu
name=$1 program=${1%-*} address=${S3_ADDRESS:-127.0.0.1}
cache=${XDG_CACHE_HOME:-$HOME/.cache}/scoutfs-tests
PATH=$cache/$program/bin:$PATH

is_installed() {
  case $program in
    rclone) rclone serve s3 --help 2>&1 | grep -q -- --auth-key ;;
    *) command -v "$program" >/dev/null ;;
  esac
}
[ $# -gt 1 ] || { is_installed || command -v micromamba; exit; }

[ "$2" = install ] || exec 3>&1 >said 2>&1
declare -A packages=([rclone]=rclone=1.73.3 [minio]=minio-server=2025.01.20.14.49.07 [garage]=garage=2.2.0)
mkdir -p "$cache"
{
  flock 4
  is_installed ||
    micromamba create -qy -p "$cache/$program" --override-channels -c conda-forge "${packages[$program]}"
} 4>"$cache/$program.lock"
[ "$2" != install ] || exit 0
hash -r
mkdir data
trap 'kill -9 $(jobs -p) || true; wait' EXIT

await_port() { timeout 60 bash -c "until : </dev/tcp/$address/$1; do sleep .1; done 2>/dev/null"; }
# In the form that Garage demands.
id=GK$(printf '%024d' 1) secret=$(printf '%064d' 2)
echo "$id:$secret" >keys; chmod 600 keys
export RCLONE_CONFIG=/dev/null RCLONE_CACHE_DIR=$PWD/cache

case $name in
  rclone)
    rclone serve s3 --addr "127.0.0.1:$2" --auth-key "$id,$secret" data &
    ;;
  rclone-sftp | rclone-slow)
    # The slow one sends 24 MiB on to its remote in over two minutes.
    [ "$name" = rclone-sftp ] || limit=(--bwlimit 180k:off)
    rclone serve sftp --addr "127.0.0.1:$3" --user t --pass "$secret" data &
    await_port "$3"
    rclone serve s3 --addr "127.0.0.1:$2" --auth-key "$id,$secret" "${limit[@]}" \
      ":sftp,host=127.0.0.1,port=$3,user=t,pass=$(rclone obscure "$secret"):" &
    ;;
  minio)
    MINIO_ROOT_USER=$id MINIO_ROOT_PASSWORD=$secret MINIO_BROWSER=off MINIO_UPDATE=off \
      minio server --address "$address:$2" --certs-dir certs data &
    timeout 60 bash -c 'until grep -q "^API:" said; do sleep .1; done'
    ;;
  garage)
    export GARAGE_CONFIG_FILE=$PWD/garage.toml
    cat >garage.toml <<END
metadata_dir = "$PWD/meta"
data_dir = "$PWD/data"
replication_factor = 1
rpc_bind_addr = "127.0.0.1:$3"
rpc_public_addr = "127.0.0.1:$3"
rpc_secret = "$secret"
s3_api = { api_bind_addr = "127.0.0.1:$2", s3_region = "us-east-1" }
END
    garage server &
    await_port "$3"
    garage layout assign -z here -c 10G "$(garage node id -q | cut -d@ -f1)"
    garage layout apply --version 1
    garage key import --yes "$id" "$secret"
    garage key allow --create-bucket "$id"
    ;;
esac
await_port "$2"
echo ready >&3
cat
