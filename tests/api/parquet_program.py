"""Each library writes Parquet below a tidefs:// URL, and each reads what all have written."""

import sys

import dask.dataframe as dd
import duckdb
import fsspec
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq

ROWS = 40_000
url = sys.argv[1]
fs, path = fsspec.url_to_fs(url)
frame = pd.DataFrame({"id": range(ROWS), "part": [number % 3 for number in range(ROWS)]})
frame["text"] = "row " + frame["id"].astype(str)
database = duckdb.connect(config={"autoinstall_known_extensions": False})
database.register_filesystem(fs)


def check(found):
    found = found.astype({"part": "int64"}).sort_values("id", ignore_index=True)[frame.columns]
    pd.testing.assert_frame_equal(found, frame, check_dtype=False)


frame.head(5).to_parquet(f"{url}/pandas.parquet")
assert database.sql(f"SELECT count(*) FROM '{url}/pandas.parquet'").fetchall() == [(5,)]
frame.to_parquet(f"{url}/pandas.parquet")  # no reader may see the first version again
pq.write_table(pa.table(frame), f"{path}/pyarrow.parquet", filesystem=fs, row_group_size=ROWS // 8)
for _ in range(2):  # DuckDB replaces a file by a rename
    database.sql(f"COPY frame TO '{url}/duckdb.parquet'")
for name in ("pandas", "pyarrow", "duckdb"):
    check(pd.read_parquet(f"{url}/{name}.parquet"))
    check(pq.read_table(f"{path}/{name}.parquet", filesystem=fs).to_pandas())
    check(pq.read_table(f"fsspec+{url}/{name}.parquet").to_pandas())
    check(database.sql(f"FROM '{url}/{name}.parquet'").df())

frame.to_parquet(f"{url}/pandas", partition_cols=["part"])
pq.write_to_dataset(pa.table(frame), f"{path}/pyarrow", ["part"], filesystem=fs)
database.sql(f"COPY frame TO '{url}/duckdb' (FORMAT parquet, PARTITION_BY part)")
dd.from_pandas(frame, 2).to_parquet(f"{url}/dask", partition_on=["part"], write_index=False)
for name in ("pandas", "pyarrow", "duckdb", "dask"):
    check(pd.read_parquet(f"{url}/{name}"))
    check(pq.read_table(f"{path}/{name}", filesystem=fs).to_pandas())
    check(database.sql(f"FROM '{url}/{name}/*/*.parquet'").df())
    check(dd.read_parquet(f"{url}/{name}").compute())

frame.to_csv(f"{url}/table.csv.gz", index=False)
check(pd.read_csv(f"{url}/table.csv.gz"))


class Unprintable:
    def __str__(self):
        raise LookupError


try:
    pd.DataFrame({"a": [*range(10_000), Unprintable()]}).to_csv(f"{url}/failed.csv", chunksize=100)
except LookupError:
    assert not fs.exists(f"{url}/failed.csv")
else:
    raise AssertionError("the write has succeeded")
