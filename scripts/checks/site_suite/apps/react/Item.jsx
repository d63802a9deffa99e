import { useEffect, useState } from "react";
import { useParams } from "react-router";

function useJson(url) {
  const [value, setValue] = useState();
  useEffect(() => {
    if (url) fetch(url).then((response) => response.json()).then(setValue);
  }, [url]);
  return value;
}

export default function Item() {
  const item = useJson(`/api/items/${useParams().id}.json`);
  const seller = useJson(item?.seller);
  if (!item) return "Loading";
  return <main><h1>{item.title}</h1><p>{item.text}</p>{seller && <p className="seller">{seller.name}</p>}</main>;
}
